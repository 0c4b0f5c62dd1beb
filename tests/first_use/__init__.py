"""Each feature of each class, as the first call of a process in awkward situations."""
