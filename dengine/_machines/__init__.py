"""Replicated state machines that users define."""
