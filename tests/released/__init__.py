"""The stored data of all releases, and the programs, upgrade and rollback of the previous one."""
