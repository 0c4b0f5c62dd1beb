"""Reads and deletes a key in one commit, for `pop`."""
