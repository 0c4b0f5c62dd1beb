"""Programs that generate, check and package the sources. The Makefile runs them."""
