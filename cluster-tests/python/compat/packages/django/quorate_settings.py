"""The Django settings with which test_unit.py runs cache tests against the nodes at QUORATE_PORTS."""

import os

CACHES = {
    "default": {
        "BACKEND": "quorate.django.QuorateCache",
        "LOCATION": [f"redis://127.0.0.1:{port}" for port in os.environ["QUORATE_PORTS"].split()],
    }
}
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3"}}
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
INSTALLED_APPS = ["cache"]
SECRET_KEY = "for tests"
USE_TZ = False
