"""The requests of leases and renewers."""
