"""The network APIs of a node: HTTP, health checks and the etcd gateway."""
