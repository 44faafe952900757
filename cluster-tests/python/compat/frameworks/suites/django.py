"""A pytest plugin with which test_python.py runs Django's own cache tests against the server under test.

Django's test runner normally creates the settings and the databases. This plugin does that under pytest.
"""

import os
import sys
from pathlib import Path

import django
import pytest
from django.conf import settings
from django.test.utils import setup_databases, setup_test_environment

sys.path.insert(0, str(Path("tests").absolute()))  # Each test directory is a Django application.
settings.configure(
    CACHES={
        "default": {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": f"redis://127.0.0.1:{os.environ['REDIS_PORT']}",
        }
    },
    DATABASES={name: {"ENGINE": "django.db.backends.sqlite3"} for name in ("default", "other")},
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.sessions", "django.contrib.sites", "cache"],
    SECRET_KEY="of tests",
    USE_TZ=False,
)
django.setup()


@pytest.fixture(scope="session", autouse=True)
def databases():
    setup_test_environment()
    setup_databases(verbosity=0, interactive=False)
