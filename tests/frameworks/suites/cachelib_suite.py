"""cachelib's tests of all backends. See ../upstream.py."""

import os
import sys
from unittest.mock import Mock

import pytest

from dengine.contrib.cachelib import DengineCache

sys.modules["xprocess"] = Mock()  # only starts the servers of other backends

from clear import ClearTests  # noqa: E402
from common import CommonTests  # noqa: E402
from has import HasTests  # noqa: E402
from serializer import SerializerTests  # noqa: E402


class TestCache(CommonTests, HasTests, ClearTests, SerializerTests):
    def cache_factory(self, **options):
        return DengineCache(os.environ["SUITE_URL"], **options)

    @pytest.fixture(autouse=True)
    def _empty(self):
        self.cache_factory().clear()
