"""Helpers for tests of how the outcome of a command is recorded."""

import asyncio
from contextlib import contextmanager

import pytest

KEY = bytes(range(24))  # the hashes of an Idempotency-Key and of its request


@contextmanager
def delayed(engine):
    """Hold back the records of this engine, like a slow network, and send them afterwards."""

    def delay(record):
        records.append(record)
        return asyncio.Future()

    records = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(engine._runner.agreement, "append", delay)
        patch.setattr(engine._runner.agreement, "append_quietly", delay)
        yield records
    for record in records:
        engine._runner.agreement.append(record).add_done_callback(lambda sent: sent.exception())
