"""A Django site that calls Quorate at import, which is before the fork in a server that preloads it."""

import os

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import JsonResponse
from django.urls import path

import quorate

ENDPOINT = os.environ["ENDPOINT"]
KEY = os.environ["KEY"]

client = quorate.Client(ENDPOINT)
client.increment(f"{KEY}:imports")


def count(request):
    return JsonResponse(client.increment(KEY), safe=False)


def count_and_query(request):
    """Django refuses a query if it finds a running event loop in the current thread."""
    visits = client.increment(KEY)
    with connection.cursor() as cursor:
        cursor.execute("SELECT %s", [visits])
        return JsonResponse(cursor.fetchone()[0], safe=False)


def count_with_second_client(request):
    client.get(KEY)
    with quorate.Client(ENDPOINT) as second:
        return JsonResponse(second.increment(KEY), safe=False)


def count_with_lock(request):
    with client.lock(f"{KEY}:{request.GET['number']}") as lock:
        return JsonResponse(client.increment(KEY, lock=lock), safe=False)


urlpatterns = [
    path(view.__name__, view) for view in (count, count_and_query, count_with_second_client, count_with_lock)
]

settings.configure(
    ALLOWED_HOSTS=["*"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.sqlite3"}},
    # The server then logs the traceback of a failed view.
    DEBUG_PROPAGATE_EXCEPTIONS=True,
    ROOT_URLCONF=__name__,
)
application = get_wsgi_application()
