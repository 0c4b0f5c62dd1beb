"""The sync watermark follows an fsync promptly, even after an idle period."""

from pathlib import Path
from typing import Any

import dengine
from dengine.cli.fsck.scan import scan_directory
from tests.support.cluster import eventually

WAIT_S = 10.0


def test_watermark_advances_after_each_pause(tmp_path: Path, strategy: Any) -> None:
    with dengine.open(tmp_path / "s", strategy=strategy) as store:
        for n in range(5):
            store["key"] = "value"
            last = n + 4  # a new store begins with three entries
            eventually(
                f"the watermark covers entry {last}",
                lambda last=last: scan_directory(str(tmp_path / "s")).mark["index"] >= last,
                WAIT_S,
            )
