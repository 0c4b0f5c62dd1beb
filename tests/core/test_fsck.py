"""`dengine check` must agree with recovery on the same crash histories."""

from __future__ import annotations

import pytest

from dengine.cli.fsck.findings import Severity
from dengine.cli.fsck.verify import Verification
from tests.campaigns.torture.start import reader_of
from tests.core.histories import History
from tests.core.small_logs import FIRST_CRC

SEEDS = 300
BATCHES = 3


class VerifiedHistory(History):
    """Verifies the directory before each recovery, and compares the report with the result."""

    verified = 0
    repairs = 0

    def examine(self):
        return Verification(reader_of(self.disk), b"").verify(False, self.disk.names("log"), [])

    def recover(self) -> None:
        writes, cached = self.disk.calls("write"), self.disk.files()
        found = self.examine()
        if not self.disk.holds(cached):  # it dropped pages that a failed sync left cached
            first, found = found, self.examine()
            assert not [
                f
                for f in first.findings
                if f.severity == Severity.CORRUPT and f.file != "meta" and "payload" not in f.means
            ]
            assert first.last == found.last or Severity.UNREADABLE in (first.verdict, found.verdict)
        assert self.disk.calls("write") == writes
        findings = [
            f
            for f in found.findings  # these logs have no `meta` and no valid commands
            if f.file != "meta" and "payload" not in f.means
        ]
        super().recover()
        worst = max((f.severity for f in findings), default=Severity.FINE)
        if worst == Severity.UNREADABLE:  # an injected I/O error
            return
        assert worst != Severity.CORRUPT, findings
        assert (found.last, found.crc or FIRST_CRC) == (self.log.last, self.log.last_crc)
        assert [(s.epoch, s.size, s.first, s.kept - s.first + 1) for s in found.live] == [
            segment[:4] for segment in self.log.segments
        ]
        self.verified += 1
        self.repairs += worst == Severity.REPAIRABLE
        if any("torn tail" in f.means for f in findings):
            assert any("torn tail" in note for note in self.log.found.warnings)


@pytest.mark.long
@pytest.mark.parametrize("batch", range(BATCHES))
def test_check_agrees_with_recovery(batch: int) -> None:
    verified = repairs = 0
    for seed in range(batch * SEEDS // BATCHES, (batch + 1) * SEEDS // BATCHES):
        history = VerifiedHistory(seed)
        for _ in range(6):
            try:
                history.run_until_crash(history.random.choice([5, 20, 60]))
            except Exception as error:
                raise AssertionError(f"seed {seed}") from error
        verified += history.verified
        repairs += history.repairs
    assert verified > 500
    assert repairs > 20
