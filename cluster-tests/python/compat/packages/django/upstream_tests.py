"""Applies the tests that Django has for every cache backend and every session engine to Quorate's.

test_django.py unpacks the modules `cache` and `sessions_tests` from Django's source distribution. README.md lists the
tests that cannot apply.
"""

from cache import tests as cache_tests
from django.conf import settings
from django.test import SimpleTestCase, TestCase, override_settings
from sessions_tests import tests as session_tests

from quorate.django_sessions import SessionStore


# Django skips its three tests of culling without these two caches, as it does for Redis and Memcached.
@override_settings(CACHES=cache_tests.caches_setting_for_tests(settings.CACHES["default"], {"cull", "zero_cull"}))
class CacheTests(cache_tests.BaseCacheTests, TestCase):
    pass


class SessionTests(session_tests.SessionTestsMixin, SimpleTestCase):
    backend = SessionStore
    test_load_overlong_key = session_tests.CacheSessionTests.test_load_overlong_key


class DjangosSessionEngineTests(session_tests.CacheSessionTests):
    """Django's own cache engine also works on Quorate's cache backend."""
