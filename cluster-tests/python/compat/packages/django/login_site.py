"""A Django site with Django's own authentication, whose sessions and cache are in Quorate. It creates its users."""

import socket

import quorate_settings
from django.conf import settings
from django.contrib import auth
from django.core.cache import cache
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import JsonResponse
from django.urls import path


def log_in(request):
    name = request.POST["name"]
    user = auth.authenticate(username=name, password=name)
    auth.login(request, user)
    cache.add(f"visits:{name}", 0, None)
    return JsonResponse({})


def log_out(request):
    auth.logout(request)
    return JsonResponse({})


def visit(request):
    if not request.user.is_authenticated:
        return JsonResponse({"user": None})

    name = cache.get_or_set(f"name:{request.user.pk}", request.user.get_username, 0.1)
    request.session["visits"] = visits = cache.incr(f"visits:{name}")
    return JsonResponse({"user": name, "visits": visits})


def slow_visit(request):
    """Loads and changes the session, and then waits until the test closes a connection. Django saves it afterwards."""
    request.session["slow"] = request.user.get_username()
    with socket.create_connection((request.POST["host"], int(request.POST["port"]))) as test:
        test.recv(1)
    return JsonResponse({})


urlpatterns = [path(view.__name__, view) for view in (log_in, log_out, visit, slow_visit)]

settings.configure(
    ALLOWED_HOSTS=["*"],
    CACHES=quorate_settings.CACHES,
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.sqlite3", "OPTIONS": {"timeout": 30}}},
    # The server then logs the traceback of a failed view.
    DEBUG_PROPAGATE_EXCEPTIONS=True,
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
    ],
    PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
    ROOT_URLCONF=__name__,
    SECRET_KEY=quorate_settings.SECRET_KEY,
    SESSION_ENGINE=quorate_settings.SESSION_ENGINE,
)
application = get_wsgi_application()

call_command("migrate", verbosity=0)
for name in ("ann", "bob", "cy", "dee", "eve"):
    auth.get_user_model().objects.create_user(name, password=name)
connection.close()

# The workers are forked after this call, so they inherit a client that has been used.
cache.clear()
