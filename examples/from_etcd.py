"""Copies the keys of an etcd into dengine, and replaces keys of the same names.

    etcdctl get "" --prefix -w json | python examples/from_etcd.py http://127.0.0.1:8081

Keys on a lease are left out: a copy of a lock would never end. A run that broke off may be
repeated.
"""
import json
import sys
from base64 import b64decode

import dengine


def main(endpoints: str) -> None:
    found = json.load(sys.stdin).get("kvs", [])
    lasting = [each for each in found if not each.get("lease")]
    with dengine.Client(endpoints) as client:
        for each in lasting:
            client.put(b64decode(each["key"]), b64decode(each.get("value", "")))
    print(f"{len(lasting)} keys copied, {len(found) - len(lasting)} on a lease left out")


if __name__ == "__main__":
    main(sys.argv[1])
