"""Long runs that inject faults, and the checkers of their results. Each has a make target."""
