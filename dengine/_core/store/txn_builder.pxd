# What other modules need of txn_builder.pyx. See txn_builder.pyi.
cpdef bytes with_idempotency_key(bytes command, bytes idempotency)
