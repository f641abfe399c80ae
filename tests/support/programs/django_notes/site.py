"""Serves `wsgi` and `asgi`. Importing it runs a query, so that a server that preloads it forks with a connection."""

from concurrent.futures import ThreadPoolExecutor

from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.db import transaction
from django.http import HttpResponse
from django.urls import path

wsgi, asgi = get_wsgi_application(), get_asgi_application()

from .models import Note  # noqa: E402

with ThreadPoolExecutor() as pool:  # uvicorn imports it on its event loop
    pool.submit(Note.objects.count).result()


@transaction.atomic
def add(request):
    """Reads and then writes, so concurrent requests get the same number unless they are serialized."""
    return HttpResponse(Note.objects.create(text=str(Note.objects.count())).text)


async def count(request):
    return HttpResponse(str(await Note.objects.filter(day__year=2024, day__week_day=5).acount()))


urlpatterns = [path("add", add), path("count", count)]
