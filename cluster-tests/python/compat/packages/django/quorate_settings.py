"""The settings of the Django tests and of the site. QUORATE_CACHE has the cache's LOCATION and OPTIONS, as JSON."""

import json
import os

CACHES = {"default": {"BACKEND": "quorate.django.QuorateCache", **json.loads(os.environ["QUORATE_CACHE"])}}
SESSION_ENGINE = "quorate.django_sessions"

DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3"}}
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
INSTALLED_APPS = ["django.contrib.sessions", "cache", "sessions_tests"]
SECRET_KEY = "for tests"
USE_TZ = False
