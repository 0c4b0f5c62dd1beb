"""The stored data of all releases, and the programs, upgrade and rollback of the previous one.

test_stored.py reads the archives of every release without building it; see make.py. test_rise.py
checks that this data is at the live cluster version after its first opening for writing. With
strace, it kills a store at each system call that changes a file, and the nodes of a cluster at each
of their first syncs.

`make released` builds the previous release from the Git history. It runs with this version in one
cluster, also through a rolling upgrade and rollback under load, and alternately on one directory.
Its clients and the examples in its manual run against this version. A cluster without TLS or tokens
is upgraded and then secured under load, in network namespaces.

test_surface.py compares the names, parameters, settings and commands with that release's listing.
List an intended removal in its `REMOVED`, and name it in the changelog.

After a release:

    1. Add it to `LEVELS` in versions.py, and set `PREVIOUS` and `COMMIT`. Raise `LEVEL` with each
       new cluster version.
    2. Run `python -m tests.released.make`, which builds it and writes its archives.
    3. Replace surface-RELEASE.json by what surface.py prints with it, and empty `REMOVED`.
"""
