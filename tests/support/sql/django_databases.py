"""Connections of Django's database backend, in the test's own process."""

import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from django.apps import apps
from django.conf import settings
from django.db import connections
from django.db.utils import ConnectionHandler

from raftify_ffi.contrib.django.db._connection import forget_cluster
from raftify_ffi.contrib.django.db._settings import checked_url

ENGINE = "raftify_ffi.contrib.django.db"


def wrapper(**database: Any) -> Any:
    """Returns the connection for an entry of `DATABASES`, without opening it."""
    return ConnectionHandler({"default": {"ENGINE": ENGINE, **database}})["default"]


@contextmanager
def registered(**database: Any) -> Iterator[Any]:
    """Yields a connection with an alias of its own, which the ORM can use in this thread."""
    if not settings.configured:
        settings.configure(SECRET_KEY="for tests")
    apps.populate([])
    connection = wrapper(**database)
    connection.alias, url = uuid.uuid4().hex, checked_url(connection)
    connections[connection.alias] = connection
    try:
        yield connection
    finally:
        connection.close()
        forget_cluster(url)
        del connections[connection.alias]
