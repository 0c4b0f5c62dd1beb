"""Builds the HTTP request of each client call and decodes its response."""
