"""A Django site whose pages report how many barriers their queries took. `DATABASE_URL` names the cluster."""

import os
from concurrent.futures import ThreadPoolExecutor

from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse, StreamingHttpResponse
from django.urls import path

from support.sql.local_read_checks import barriers_of_three_queries, exact_barriers

DATABASE = {"ENGINE": "raftify_ffi.contrib.django.db", "NAME": os.environ["DATABASE_URL"]}
settings.configure(ALLOWED_HOSTS=["127.0.0.1"], DATABASES={"default": DATABASE}, ROOT_URLCONF=__name__)
wsgi, asgi = get_wsgi_application(), get_asgi_application()


def barriers():
    with exact_barriers():
        return str(barriers_of_three_queries(lambda sql: connection.cursor().execute(sql)))


async def asynchronous(request):
    return HttpResponse(await sync_to_async(barriers)())


def streaming(request):
    return StreamingHttpResponse(barriers() for _ in range(1))


def background(request):
    """Under gevent, the thread is a greenlet."""
    with ThreadPoolExecutor() as pool:
        return HttpResponse(pool.submit(barriers).result())


urlpatterns = [
    path("plain", lambda _: HttpResponse(barriers())),
    *(path(view.__name__, view) for view in (asynchronous, streaming, background)),
]
