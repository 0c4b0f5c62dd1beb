"""Life cycle campaigns on real processes: what clients see during failovers and reconfiguration."""
