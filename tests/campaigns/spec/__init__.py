"""The TLA+ specification of the protocol, and the programs that check it."""
