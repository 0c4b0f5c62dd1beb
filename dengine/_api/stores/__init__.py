"""What typed views, caches and `once` need of a store."""
