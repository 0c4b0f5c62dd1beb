"""The four hot paths of a write, each by itself, through the compiled test modules."""

from contextlib import closing
from pathlib import Path

from pytest_benchmark.fixture import BenchmarkFixture
from tests.sim.bench_log import LogBench

from tests.sim import work

BATCH = 100  # entries per call; a single one would take less time than the call from Python
PAYLOAD = b"p" * 256
TERM = 1
COMMAND = 2  # ENTRY_COMMAND


def test_log_encoding(benchmark: BenchmarkFixture) -> None:
    """Encode and checksum a batch of records."""
    benchmark(work.encode_records, PAYLOAD, BATCH)


def test_batched_flush(benchmark: BenchmarkFixture, tmp_path: Path) -> None:
    """Append a batch to a real DiskFirst log, and wait for the flusher to write and sync it."""

    def flush() -> None:
        for _ in range(BATCH):
            log.append(TERM, COMMAND, PAYLOAD)
        while log.synced < log.last:
            log.write()
            log.finish_jobs()

    with closing(LogBench(None, str(tmp_path), segment_bytes=16 << 20)) as log:
        log.start()
        benchmark(flush)


def test_commit_index_tracking(benchmark: BenchmarkFixture) -> None:
    """Propose, acknowledge and commit a batch on three Raft instances without a log or network."""
    benchmark(work.RaftWork().rounds, 1)


def test_state_machine_apply(benchmark: BenchmarkFixture) -> None:
    """Apply a batch of committed puts to the key-value store."""
    benchmark(work.ApplyWork().puts, BATCH)
