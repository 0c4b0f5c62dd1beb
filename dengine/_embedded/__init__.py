"""In-process ranges, read views and watches, shared by Store and Engine."""
