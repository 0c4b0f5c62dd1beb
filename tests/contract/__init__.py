"""One suite for every way to use dengine: all must give the same results and raise the same errors.
"""
