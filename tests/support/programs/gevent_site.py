"""A Django site for gunicorn's gevent workers. `CACHE_URL` and `DATABASE_URL` name its clusters."""

import os

import gevent
from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.db import connection, transaction
from django.http import HttpResponse
from django.urls import path

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    CACHES={"default": {"BACKEND": "raftify_ffi.contrib.django.RaftifyCache", "LOCATION": os.environ["CACHE_URL"]}},
    DATABASES={"default": {"ENGINE": "raftify_ffi.contrib.django.db", "NAME": os.environ["DATABASE_URL"]}},
    INSTALLED_APPS=["raftify_ffi.contrib.django"],
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    ROOT_URLCONF=__name__,
    SECRET_KEY="for tests",
    SESSION_ENGINE="raftify_ffi.contrib.django.sessions",
)
wsgi = get_wsgi_application()
cache.add("hits", 0, None)  # with --preload, both connect before the server forks
connection.cursor().execute("CREATE TABLE IF NOT EXISTS halves (name, half)")
connection.close()


def visit(request):
    request.session["visits"] = request.session.get("visits", 0) + 1
    with cache.lock("hits-lock", sleep=0.01):
        cache.set("hits", cache.get("hits") + 1, None)
    return HttpResponse(str(request.session["visits"]))


def write(request, name):
    """Inserts two rows in one transaction, under a lock without a timeout."""
    try:
        with gevent.Timeout(float(request.GET["timeout"])), cache.lock(name), transaction.atomic():
            for half in (1, 2):
                connection.cursor().execute("INSERT INTO halves VALUES (%s, %s)", [name, half])
    except gevent.Timeout:
        return HttpResponse("timeout")
    return HttpResponse("committed")


urlpatterns = [path("visit", visit), path("write/<name>", write), path("ping", lambda _: HttpResponse("pong"))]
