"""Django's tests of cache backends and of cache sessions. See ../upstream.py."""

import os

import django
from django.conf import settings
from django.core.management import call_command
from django.test import TestCase, override_settings
from django.test.utils import setup_test_environment

CACHE = {"BACKEND": "dengine.contrib.django.DengineCache", "LOCATION": os.environ["SUITE_URL"]}
settings.configure(
    SECRET_KEY="test",
    USE_TZ=False,
    CACHES={"default": CACHE},
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    INSTALLED_APPS=["django.contrib.sessions", "cache", "sessions_tests"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
)
django.setup()
setup_test_environment()
call_command("migrate", run_syncdb=True, verbosity=0)

from cache import tests as cache_tests  # noqa: E402
from sessions_tests import tests as session_tests  # noqa: E402


# As for Redis and memcached, the tests of MAX_ENTRIES skip themselves: the bound is in bytes.
@override_settings(CACHES=cache_tests.caches_setting_for_tests(CACHE, {"cull", "zero_cull"}))
class TestCache(cache_tests.BaseCacheTests, TestCase):
    pass


class TestSessions(session_tests.CacheSessionTests):
    pass
