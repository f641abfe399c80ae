"""A Django site for a WSGI or ASGI server. `CACHE_URL` names the cluster."""

import os

from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    CACHES={"default": {"BACKEND": "raftify_ffi.contrib.django.RaftifyCache", "LOCATION": os.environ["CACHE_URL"]}},
    INSTALLED_APPS=["raftify_ffi.contrib.django"],
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    ROOT_URLCONF=__name__,
    SECRET_KEY="for tests",
    SESSION_ENGINE="raftify_ffi.contrib.django.sessions",
)
wsgi, asgi = get_wsgi_application(), get_asgi_application()
if os.environ.get("PRELOAD"):
    cache.set("hits", 0, None)  # connects before the server forks


def visit(request):
    request.session["visits"] = request.session.get("visits", 0) + 1
    return HttpResponse(f"{request.session['visits']} {cache.incr('hits')}")


async def visit_async(request):
    await request.session.aset("visits", await request.session.aget("visits", 0) + 1)
    return HttpResponse(f"{request.session['visits']} {await cache.aincr('hits')}")


async def visit_blocking(request):
    return visit(request)


class Logout:
    """Deletes a session while it is being pickled, as a concurrent request could."""

    def __init__(self, session):
        self.session = session

    def __reduce__(self):
        self.session.delete()
        return str, ()


def visit_during_logout(request):
    request.session["logout"] = Logout(request.session)
    return HttpResponse()


urlpatterns = [
    path("sync", visit),
    path("async", visit_async),
    path("blocking", visit_blocking),
    path("logout", visit_during_logout),
]
