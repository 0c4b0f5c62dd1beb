"""A catalogue of files: typed records, an index, and a queue of jobs for any number of workers.

    python examples/catalogue.py DIRECTORY_OR_URL load 2000
    python examples/catalogue.py DIRECTORY_OR_URL work        (in several terminals)

Kill a worker, and another takes over its job once its lease has expired. A job may thus be started
twice, but it is finished once.
"""

import hashlib
import random
import sys
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

import dengine
from dengine.errors import CompactedError, ConflictError, LeaseLostError, UnavailableError

LEASE_S = 3
PER_TRANSACTION = 1000


@dataclass
class File:
    path: str
    status: str = "new"
    digest: str = ""


class Catalogue:
    """All changes go through `write`, since the store does not know of the index."""

    def __init__(self, db: dengine.Database) -> None:
        self.db = db
        self.files = db.typed("files/", File)
        self.by_status = db.typed("status/", None)  # its keys are STATUS/PATH
        self.jobs = db.typed("queue/jobs/", None)  # by path
        self.claims = db.typed("queue/claims/", int)  # by path: the lease of the job's worker
        self.totals = db.typed("totals/", int)

    def write(self, files: list[File], txn: dengine.Transaction) -> None:
        records, index = self.files.within(txn), self.by_status.within(txn)
        records.get_many(file.path for file in files)  # one request, so `get` needs none
        for file in files:
            if old := records.get(file.path):
                del index[f"{old.status}/{old.path}"]
            index[f"{file.status}/{file.path}"] = None
            records[file.path] = file
            if file.status == "new":
                self.jobs.within(txn)[file.path] = None

    def save(self, files: list[File]) -> None:
        for at in range(0, len(files), PER_TRANSACTION):
            self.db.transact(partial(self.write, files[at : at + PER_TRANSACTION]))

    def find(self, status: str, limit: int = 100) -> list[File]:
        def read(txn: dengine.Transaction) -> list[File]:
            keys = self.by_status.within(txn).keys(f"{status}/", limit=limit)
            found = self.files.within(txn).get_many(key.partition("/")[2] for key in keys)
            return [file for file in found if file]

        return self.db.transact(read)

    def claim(self, lease: dengine.Lease) -> str | None:
        """Return the path of a job that this worker now has, or None if no job is left."""
        while (page := self.jobs.scan(limit=100)).items:
            free = [*dict(page.items).keys() - self.claims.keys()]
            if free:
                with suppress(ConflictError):  # another worker was faster
                    self.claims.put(
                        path := random.choice(free), lease.id, if_revision=0, lease=lease
                    )
                    return path
            else:  # wait for a new job, or for the end of a claim
                with (
                    suppress(CompactedError),
                    self.db.watch(prefix="queue/", since=page.revision) as changes,
                ):
                    next(changes)
        return None

    def finish(self, path: str, digest: str, lease: int, txn: dengine.Transaction) -> None:
        claims, jobs = self.claims.within(txn), self.jobs.within(txn)
        if claims.get(path) != lease:  # it has expired, and another worker may have the job
            return
        del claims[path]
        if path in jobs:  # it may have been finished just before this worker claimed it
            del jobs[path]
            self.write([replace(self.files.within(txn)[path], status="done", digest=digest)], txn)
            self.totals.within(txn).add("finished")  # unlike `+=`, this causes no conflict

    def work(self) -> None:
        while True:
            # After a failure, the end of the lease gives up a claim that may have been written.
            with suppress(LeaseLostError, UnavailableError), self.db.lease(LEASE_S) as lease:
                while path := self.claim(lease):
                    digest = hashlib.sha256(path.encode()).hexdigest()  # the job itself
                    self.db.transact(partial(self.finish, path, digest, lease.id))
                return


def main(target: str, command: str, count: str = "2000") -> None:
    with dengine.connect(target) as db:
        catalogue = Catalogue(db)
        if command == "load":
            catalogue.save([File(f"part{n % 10}/{n}.csv") for n in range(int(count))])
        else:
            catalogue.work()
        finished, waiting = catalogue.totals.get("finished", 0), len(catalogue.jobs)
        print(f"{finished} jobs finished, {waiting} waiting")
        print(*catalogue.find("done", limit=1))


if __name__ == "__main__":
    main(*sys.argv[1:])
