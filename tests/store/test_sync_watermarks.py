"""What is synced is proven by a mark soon after, however long nothing was written before."""
from pathlib import Path
from typing import Any

import dengine
from dengine._fsck.scan import scan_directory
from tests.support.cluster import eventually

WAIT_S = 10.0


def test_after_each_pause(tmp_path: Path, strategy: Any) -> None:
    with dengine.open(tmp_path / "s", strategy=strategy) as store:
        for n in range(5):
            store["key"] = "value"
            last = n + 3            # behind the configuration and the first entry of the term
            eventually(f"a mark proves entry {last}",
                       lambda last=last: scan_directory(str(tmp_path / "s")).mark["index"] >= last, WAIT_S)
