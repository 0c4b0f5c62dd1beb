"""Leases, locks, leader election, mirrors and `transact`, on top of any store or client."""
