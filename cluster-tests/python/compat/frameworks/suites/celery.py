"""A pytest plugin with which test_python.py runs Celery's own tests against the server under test.

Those tests take their fixtures from Celery's plugin, and the broker and result backend URLs from the environment. After
each test they query all workers and wait a second for replies. There is only one worker here, so one reply is enough.
"""

import os
from functools import partialmethod

from celery.app.control import Inspect

pytest_plugins = ["celery.contrib.pytest"]

os.environ["TEST_BROKER"] = os.environ["TEST_BACKEND"] = f"redis://127.0.0.1:{os.environ['REDIS_PORT']}"
Inspect.__init__ = partialmethod(Inspect.__init__, limit=1)
