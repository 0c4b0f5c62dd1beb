"""Converts Python values to bytes and back, and detects what a conversion would lose."""
