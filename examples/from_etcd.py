"""Copy all keys from etcd to dengine, overwriting existing ones.

    etcdctl get "" --prefix -w json | python examples/from_etcd.py http://127.0.0.1:8081

Keys attached to a lease are skipped, because their copies would never expire. It is safe to run
again after an interruption.
"""
import json
import sys
from base64 import b64decode

import dengine


def main(endpoints: str) -> None:
    found = json.load(sys.stdin).get("kvs", [])
    permanent = [each for each in found if not each.get("lease")]
    with dengine.Client(endpoints) as client:
        for each in permanent:
            client.put(b64decode(each["key"]), b64decode(each.get("value", "")))
    print(f"copied {len(permanent)} keys, skipped {len(found) - len(permanent)} leased keys")


if __name__ == "__main__":
    main(sys.argv[1])
