"""Self-renewing leases: their rules, their requests, and a renewer for threads and for tasks."""
