"""Runs unmodified clients of etcd against dengine.

    python -m tests.etcd.clients.NAME --nodes 3

    etcd3gw, tooz   their own test suites
    etcd3_py        a program with typical usage
    patroni         two PostgreSQL servers through switchovers and kills

Each is installed from PyPI into build/clients. options.py has the options; use `--etcd N` to see
whether a failure also occurs with etcd. Several nodes need HAProxy. Patroni instead needs
`postgresql-15`, and under root the user `postgres` must be able to read the environments
(`--environments`).

kubernetes.py runs kube-apiserver, and ../storage/storage_test.go the storage tests that Kubernetes
exports.
"""
