"""Objects that work on any store or client: leases, locks, leader election, mirrors, `transact`."""
