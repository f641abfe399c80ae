"""Django's tests for every cache backend, and for sessions in a cache. See web_suites.py."""

import os
import sys

import django
from django.conf import settings

CACHE = {"BACKEND": "raftify_ffi.contrib.django.RaftifyCache", "LOCATION": os.environ["SUITE_URL"]}

settings.configure(
    CACHES={"default": CACHE},
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3"}},
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    INSTALLED_APPS=["django.contrib.sessions", "raftify_ffi.contrib.django", "cache", "sessions_tests"],
    SECRET_KEY="for tests",
    USE_TZ=False,
)
django.setup()

from cache import tests as cache_tests  # noqa: E402
from django.test import TestCase, override_settings  # noqa: E402
from django.test.runner import DiscoverRunner  # noqa: E402
from sessions_tests import tests as session_tests  # noqa: E402

from raftify_ffi.contrib.django.sessions import SessionStore  # noqa: E402


# Django also leaves out culling for Redis and memcached.
@override_settings(CACHES=cache_tests.caches_setting_for_tests(CACHE, exclude={"cull", "zero_cull"}))
class CacheTests(cache_tests.BaseCacheTests, TestCase):
    pass


class DjangosSessionEngineTests(session_tests.CacheSessionTests):
    pass


class OurSessionEngineTests(session_tests.CacheSessionTests):
    backend = SessionStore


if __name__ == "__main__":
    sys.exit(bool(DiscoverRunner().run_tests(["__main__"])))
