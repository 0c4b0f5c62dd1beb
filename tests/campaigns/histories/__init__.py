"""Records the operations of concurrent clients, and checks that they are linearizable.

campaign.py is `make histories`. history_client.py records a history in the format of history.py.
Keys are retired after 1,000 operations to keep the search feasible.

The two checkers share no code. witness.py relies on the revisions in the responses, and covers all
keys and consistency levels. search.py relies on values, and is Wing and Gong's search with Lowe's
optimizations. Both are tested against oracle.py, which tries every order, and power.py checks that
they detect injected faults.

A test can call `record` in history_client.py. Pass `alone=True` if no other client writes, so that
every revision must be explained, and `lives=` to report restarts. A new operation must be added
there and to history.py, model.py, oracle.py, _witness.pyx and search.py. A new injected fault goes
into `MUTATIONS` in mutate.py.
"""
