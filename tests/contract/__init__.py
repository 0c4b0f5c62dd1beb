"""Contract tests: every class and transport must give the same results and errors."""
