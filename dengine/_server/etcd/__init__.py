"""The JSON gateway of etcd v3, for clients that were written for etcd.

It translates: a request becomes one of the node's own operations, and its result becomes the answer
that etcd gives. Revisions are told 1 higher than the node has them, since an empty etcd is at 1.
"""
