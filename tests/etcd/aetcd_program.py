"""Typical use of the unmodified aetcd client, which is built on grpcio.

python -m tests.etcd.aetcd_program PORT
"""

import asyncio
import sys

import aetcd


async def main(port: int) -> None:
    async with aetcd.Client("127.0.0.1", port, timeout=20) as client:
        watch = await client.watch_prefix(b"aetcd/", prev_kv=True)
        await client.put(b"aetcd/a", b"1")
        assert await client.replace(b"aetcd/a", b"1", b"2")
        assert not await client.replace(b"aetcd/a", b"1", b"3")
        lease = await client.lease(60)
        await client.put(b"aetcd/b", bytes(1_400_000), lease=lease)
        assert (await lease.refresh()).TTL == 60
        assert [(kv.key, len(kv.value)) for kv in await client.get_prefix(b"aetcd/")] == [
            (b"aetcd/a", 1),
            (b"aetcd/b", 1_400_000),
        ]
        await lease.revoke()
        assert (await client.delete(b"aetcd/a", prev_kv=True)).prev_kv.value == b"2"
        seen = []
        async for event in watch:
            seen.append(f"{event.kind} {event.kv.key.decode()}")
            if len(seen) == 5:
                break
        await watch.cancel()
        async with client.lock(b"aetcd-lock", ttl=60) as lock:
            assert await lock.is_acquired()
        status = await client.status()
        print(*seen, status.version, len([member async for member in client.members()]), sep="\n")


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1])))
