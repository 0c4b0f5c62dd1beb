"""Undoes a bad deployment and a large deletion on three secure nodes, under load.

    python -m tests.campaigns.operations.bad_deploy [--scale 0.1]

1. Of 300,000 records, 80,000 are overwritten, 5,000 deleted and 5,000 created. Two backups are
   taken, the leader is killed, and 100 of those keys are edited again. `undo` is killed midway and
   repeated. It must restore all the rest and list those 100, without an election.
2. 90% of 200 MB are deleted, and restored after a minute of writes.
3. Thirty more backups, with writes in between, must not make a directory grow with their number.

The load writes other keys, each of which must keep its last acknowledged value.
"""

import argparse
import random
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import dengine
from dengine._security.ca import CertSpec, write_certificates
from tests.past.harness import endpoints_of, health_of
from tests.security.harness import create_token
from tests.support.cluster import ROOT, Cluster, eventually
from tests.support.load import Load

WAIT_S = 120
BACKUPS = 30
RIGHTS = {"rights": ["read", "write", "watch", "backup"]}


class Site:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, root = cluster, cluster.root
        leader = cluster.nodes[cluster.wait_leader()]
        admin = (leader.data / "admin.token").read_text().strip()
        token = create_token(leader.health, admin, "operator", RIGHTS)
        (root / "token").write_text(token)
        ca, endpoints = root / "certs" / "ca.crt", endpoints_of(cluster, "https")
        self.client = lambda: dengine.Client(endpoints, WAIT_S, token=token, ca=ca)
        self.credentials = "--ca", ca, "--token-file", root / "token"
        self.addresses = "--endpoint", endpoints, "--health", health_of(cluster)

    def start(self, *arguments: object) -> subprocess.Popen[str]:
        command = [sys.executable, "-m", "dengine", *map(str, arguments)]
        pipe = subprocess.PIPE
        return subprocess.Popen(command, cwd=ROOT, stdout=pipe, stderr=pipe, text=True)

    def run(self, *arguments: object, status: int = 0) -> str:
        began = time.monotonic()
        with self.start(*arguments) as process:
            output, errors = process.communicate()
        assert process.returncode == status, errors
        if arguments[0] == "undo":
            print(f"{errors}in {time.monotonic() - began:.1f} s")
        return output

    def back_up(self, i: int) -> None:
        (file := self.cluster.root / "backup").unlink(missing_ok=True)
        self.run("backup", health_of(self.cluster, i), file, *self.credentials)

    def undo(self, prefix: str, since: int, until: int) -> tuple[object, ...]:
        interval = "--since", since, "--until", until
        return "undo", prefix, *interval, "--yes", *self.credentials, *self.addresses

    def terms(self) -> list[int]:
        states = [eventually("a status", lambda i=i: self.cluster.health(i), 30) for i in (1, 2, 3)]
        return [state["term"] for state in states]

    @contextmanager
    def load(self) -> Iterator[None]:
        written = {}

        def write(n: int) -> None:
            writer[key := b"load/%d" % (n % 1000)] = written[key] = b"%d" % n

        with self.client() as writer, Load(write, pause_s=0.002):
            yield
        with self.client() as db:
            assert written.items() <= dict(db.items("load/")).items()


def deployment(site: Site, db: dengine.Client, scale: float) -> None:
    rng, cluster = random.Random(1), site.cluster
    good = {b"record/%07d" % n: rng.randbytes(50).hex().encode() for n in range(int(3e5 * scale))}
    db.update(good)
    chosen = rng.sample([*good], int(85_000 * scale))
    deleted, overwritten = chosen[: len(chosen) // 17], chosen[len(chosen) // 17 :]
    created = [b"record/new%d" % n for n in range(len(deleted))]
    since = db.put("deployment", "begins")
    db.update(dict.fromkeys(overwritten + created, b"bad"))
    with db.batch() as batch:
        for key in deleted:
            del batch[key]
    until = db.put("deployment", "has ended")
    for _ in range(2):
        for i in cluster.nodes:
            site.back_up(i)
    cluster.kill(leader := cluster.wait_leader())
    cluster.wait_leader()
    cluster.start(leader)
    cluster.wait_caught_up(leader, WAIT_S)
    edited = dict.fromkeys(rng.sample(chosen + created, 100), b"edited")
    db.update(edited)

    terms = site.terms()
    with (
        db.watch(prefix="record/", timeout=WAIT_S) as watch,
        site.start(*site.undo("record/", since, until)) as process,
    ):
        next(watch)
        process.kill()
        printed = process.communicate()[1].partition("run: dengine")[2].splitlines()[0]
    left = sum(value == b"bad" for value in db.values("record/"))
    print(f"undo was killed with {left:,} bad values left")
    assert 0 < left < len(overwritten + created) - 100
    assert site.run(*shlex.split(printed), status=7).encode().split() == sorted(edited)
    assert dict(db.items("record/")) == good | edited
    assert db["deployment"] == b"has ended"
    assert site.terms() == terms


def deletion(site: Site, db: dengine.Client, scale: float) -> None:
    db.delete_range("record/")
    count = int(200_000 * scale)

    def files() -> Iterator[tuple[bytes, bytes]]:
        rng = random.Random(2)
        return ((b"file/%d/%07d" % (n * 10 // count, n), rng.randbytes(1000)) for n in range(count))

    db.update(files())
    since = db.put("deletion", "begins")
    assert db.delete_range(start="file/1", end="file0") == count * 9 // 10
    until = db.put("deletion", "has ended")
    end = time.monotonic() + 60 * scale
    eventually("a minute of writes", lambda: time.monotonic() > end, WAIT_S)
    terms = site.terms()
    site.run(*site.undo("file/", since, until))
    assert all(a == b for a, b in zip(db.items("file/"), files(), strict=True))
    assert site.terms() == terms


def backups(site: Site, db: dengine.Client) -> None:
    directory, sizes = site.cluster.nodes[1].data, []
    for n in range(BACKUPS):
        db.update({f"small/{i}": str(n) for i in range(100)})
        site.back_up(1)
        sizes.append(int(subprocess.getoutput(f"du -sm {directory} 2>/dev/null").split()[0]))
    backup_mb = (site.cluster.root / "backup").stat().st_size >> 20
    print(f"a backup has {backup_mb} MiB; the directory had {min(sizes)} to {max(sizes)} MiB")
    assert max(sizes) <= sizes[0] + 2 * backup_mb + 70  # the log may begin a segment of 64 MiB


def run(root: Path, scale: float) -> None:
    write_certificates(root / "certs", [CertSpec(f"n{i}", ("127.0.0.1",)) for i in (1, 2, 3)], 30)
    cluster = Cluster(root)
    cluster.encrypt(root / "certs", access__required=True)
    with cluster, (site := Site(cluster)).client() as db, site.load():
        deployment(site, db, scale)
        deletion(site, db, scale)
        backups(site, db)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies sizes and the wait")
    with tempfile.TemporaryDirectory() as scratch:
        run(Path(scratch), parser.parse_args().scale)
    print("passed")
