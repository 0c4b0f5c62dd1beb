"""Run the coordination tests of tooz (OpenStack's groups, leaders and locks) on its etcd driver.

    python -m tests.etcd.clients.tooz --etcd 1

As in tooz's own test settings, the API path is /v3beta.
"""

import sys

from tests.etcd.clients.suite import Suite, main

SUITE = Suite(
    "tooz",
    # The tests import drivers for other stores, too.
    ["tooz[etcd3gw,ipc,memcached,redis]==9.1.0", "testtools", "fixtures", "ddt"],
    "tooz.tests.test_coordination",
    lambda port: {"TOOZ_TEST_URL": f"etcd://127.0.0.1:{port}", "TOOZ_TEST_ETCD3GW": "1"},
)

if __name__ == "__main__":
    sys.exit(main(SUITE, __doc__))
