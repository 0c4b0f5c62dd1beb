"""Copy all keys from etcd to dengine, overwriting existing ones.

    etcdctl get "" --prefix -w json | python examples/from_etcd.py http://127.0.0.1:8081

The revision is first raised to etcd's, so that no revision or fencing token is used twice. Keys
attached to a lease are skipped, because their copies would never expire. It is safe to run again
after an interruption.
"""

import asyncio
import json
import sys
from base64 import b64decode

import dengine
from dengine.errors import Error, TooLargeError

SCRATCH = "from_etcd.tmp"  # each write to this key raises the revision by one
MAX_WRITES = 1_000_000  # a few minutes' worth
WRITERS = 64


async def main(endpoints: str) -> None:
    try:
        dump = json.load(sys.stdin)
        found = dump.get("kvs", [])
        target = int(dump.get("header", {}).get("revision", 0))
        permanent = [
            (b64decode(each["key"]), b64decode(each.get("value", "")))
            for each in found
            if not each.get("lease")
        ]
    except (ValueError, KeyError, TypeError, AttributeError):
        sys.exit('expected the output of: etcdctl get "" --prefix -w json')
    if dump.get("more"):
        sys.exit("nothing was copied, because the input is incomplete; run etcdctl without --limit")
    failed = 0
    async with dengine.AsyncClient(endpoints) as client:  # unlike connect, never a local store
        revision = await raise_revision(client, target)
        for key, value in permanent:
            try:
                revision = await client.put(key, value)
            except TooLargeError as error:
                print(f"cannot copy {key[:80]!r}: {error}", file=sys.stderr)
                failed += 1
    print(
        f"copied {len(permanent) - failed} keys, skipped {len(found) - len(permanent)} leased keys"
    )
    print(f"to make running clients reload, run on dengine: etcdctl compaction {revision + 1}")
    if failed:
        sys.exit(f"{failed} keys were too large to copy")


async def raise_revision(client: dengine.AsyncClient, target: int) -> int:
    """Write until the store's revision is above `target`, and return it."""

    async def write() -> None:
        while await client.put(SCRATCH, "") <= target:
            pass

    behind = target - await client.put(SCRATCH, "")
    if 0 <= behind <= MAX_WRITES:
        await asyncio.gather(*(write() for _ in range(WRITERS)))
    outcome = await client.txn(then=[{"delete": {"key": SCRATCH}}])
    if behind > MAX_WRITES:
        sys.exit(
            f"nothing was copied, because etcd is {behind:,} revisions ahead; run `dengine "
            "backup` and `dengine restore`, which makes the revision jump, and try again"
        )
    return outcome.revision


if __name__ == "__main__":
    try:
        asyncio.run(main(sys.argv[1]))
    except Error as error:
        sys.exit(str(error))
