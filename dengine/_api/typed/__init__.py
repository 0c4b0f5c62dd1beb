"""Typed views: Python values on top of any store or client."""
