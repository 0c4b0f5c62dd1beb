"""huey's tests of storages and of priorities. See ../upstream.py."""

import os
import sys
from importlib.util import find_spec, module_from_spec

os.environ["HUEY_SLOW_TESTS"] = "1"
sys.modules["redis"] = None  # otherwise importing the tests connects to a local Redis
sys.modules["huey.tests"] = module_from_spec(find_spec("huey.tests"))  # skips the other tests

from huey.tests import base, test_priority, test_storage  # noqa: E402

from dengine.contrib.huey import DengineHuey  # noqa: E402


class WithDengine(base.BaseTestCase):
    def get_huey(self):
        huey = DengineHuey(url=os.environ["SUITE_URL"], utc=False, read_timeout=0.1)
        huey.storage.flush_all()
        self.addCleanup(huey.storage.close)
        return huey


class TestStorage(test_storage.StorageTests, WithDengine):
    pass


class TestPriority(WithDengine, test_priority.TestPriority):
    pass
