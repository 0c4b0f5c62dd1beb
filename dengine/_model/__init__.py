"""Types, argument checks and outcomes shared by the embedded store, servers and clients."""
