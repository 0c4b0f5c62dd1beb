"""Counts under a lock until its input ends, and prints how often: contender.py client|curl URL...

The count is read and written in two steps, so two holders at once would lose an increment. Each
also checks that its token is above the last holder's. Any failed request ends the program.
"""

import json
import subprocess
import sys
import threading
import uuid

import dengine


def with_client(db):
    with db.lock("counter", ttl=30) as lock:
        db.put("counter", counted(db.get("counter", consistency="linearizable"), lock.token))


def counted(old, token):
    count, last = json.loads(old)
    assert token > last, (token, last)
    return json.dumps([count + 1, token])


def curl(method, path, body=""):
    """Try the nodes in turn, as a proxy does, and return the first status below 500."""
    key = f"Idempotency-Key: {uuid.uuid4()}"
    for url in sys.argv[2:] * 5:
        command = ["curl", "-s", "--noproxy", "*", "-w", "%{http_code}", "-X", method, "-H", key]
        out = subprocess.run([*command, "-d", body, url + path], capture_output=True, check=False)
        status = int(out.stdout[-3:])
        if 0 < status < 500:
            data = json.loads(out.stdout[:-3])
            if data.get("code") != "not_found":  # from a release without the route
                return status, data
    return None, None


def with_curl(_):
    lease = curl("POST", "/leases", '{"ttl": 30}')[1]["id"]
    status = 409
    while status == 409:
        status, held = curl("POST", "/locks/counter", json.dumps({"lease": lease, "wait": 1}))
    if status is not None:
        old = curl("GET", "/kv/counter?consistency=linearizable")[1]["value"]
        assert curl("PUT", "/kv/counter", counted(old, held["token"]))[0] == 200
    assert curl("DELETE", f"/leases/{lease}")[0] == 200
    return status is None


if __name__ == "__main__":
    (reader := threading.Thread(target=sys.stdin.read, daemon=True)).start()
    count, total = with_client if sys.argv[1] == "client" else with_curl, 0
    with dengine.Client(sys.argv[2:], timeout=20) as client:
        while reader.is_alive():
            total += not count(client)
    print(total)
