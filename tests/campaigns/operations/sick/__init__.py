"""The campaign for sick nodes. See __main__.py."""
