"""A configuration for gunicorn that lets gevent patch the standard library before the site is preloaded."""

from gevent import monkey

monkey.patch_all()
