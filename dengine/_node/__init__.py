"""A node's life cycle: its data directory, ports, peer connections and diagnostics."""
