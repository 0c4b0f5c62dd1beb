"""Run the integration tests of etcd3gw, OpenStack's etcd client.

python -m tests.etcd.clients.etcd3gw --etcd 1
"""

import sys

from tests.etcd.clients.suite import Suite, main

SUITE = Suite(
    "etcd3gw",
    ["etcd3gw==2.7.0", "oslotest"],
    "etcd3gw.tests.test_etcd3gw",
    lambda port: {
        "TOOZ_TEST_HTTP_URL": f"http://127.0.0.1:{port}",
        "TOOZ_TEST_ETCD_PORT": str(port),
    },
)

if __name__ == "__main__":
    sys.exit(main(SUITE, __doc__))
