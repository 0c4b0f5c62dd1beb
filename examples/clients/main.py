"""Pages, a transaction and fenced writes, with a client generated from /openapi.json.

README.md in this directory has the commands to build and run it. Most Python programs
should use `dengine.connect` instead, which also retries and fails over.
"""

import sys
from io import BytesIO

from dengine_api import Client, models
from dengine_api.api.default import (
    acquire_lock,
    get_item,
    get_range,
    grant_lease,
    post_key,
    put_key,
    revoke_lease,
    transact,
)
from dengine_api.types import File


def pages(db: Client) -> None:
    for name in ("ada", "bob", "eve"):
        post_key.sync(client=db, body=models.Post(key=f"user/{name}", value=name))
    start = "user/"
    while start:
        page = get_range.sync(client=db, prefix="user/", start=start, limit=2)
        print("page:", *(item.value for item in page.items))
        start = page.next_  # with binary keys, also check next_base64


def transaction(db: Client) -> None:
    body = models.Transaction(
        compare=[models.Comparison(prefix="user/", count=3)],
        then=[
            models.Operation(add=models.AddOperation(key="runs", n=5)),
            models.Operation(delete_range=models.DeleteRangeOperation(prefix="user/")),
            models.Operation(get=models.KeyOperation(key="user/ada")),
        ],
    )
    if results := transact.sync(client=db, body=body).results:  # None if the proxy had to retry
        print("sum:", results[0].value)
        print("deleted:", results[1].deleted)
        print("ada:", "missing" if results[2] is None else "found")


def lock(db: Client) -> None:
    lease = grant_lease.sync(client=db, body=models.GrantLeaseBody(ttl=60)).id
    token = acquire_lock.sync("reports", client=db, body=models.AcquireLockBody(lease=lease)).token
    # Despite its annotation, the generated function needs a File.
    done, late = File(BytesIO(b"done")), File(BytesIO(b"late"))
    put_key.sync("report", client=db, body=done, lock="reports", token=token)
    revoke_lease.sync(lease, client=db)  # releases the lock
    problem = put_key.sync("report", client=db, body=late, lock="reports", token=token)
    print("late put:", problem.status)
    print("report:", get_item.sync("report", client=db).value)


with Client(sys.argv[1]) as client:
    pages(client)
    transaction(client)
    lock(client)
