"""An implementation of the etcd v3 JSON gateway, for existing etcd clients.

Requests are translated to the node's own operations, and results to etcd's responses. Revisions are
reported one higher than the node's, because an empty etcd store is at revision 1.
"""
