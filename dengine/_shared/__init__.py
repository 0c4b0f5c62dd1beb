"""The attached process's side of a shared store: finding or starting the node, and calling it."""
