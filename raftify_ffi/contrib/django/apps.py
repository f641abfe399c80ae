"""Checks the cache settings at startup. Django itself creates a cache only when a request first uses it."""

from django.apps import AppConfig
from django.conf import settings
from django.core.cache import caches


class RaftifyConfig(AppConfig):  # type: ignore[misc]
    name = "raftify_ffi.contrib.django"
    label = "raftify"

    def ready(self) -> None:
        for alias, options in settings.CACHES.items():
            if options.get("BACKEND", "").startswith(self.name):
                caches.create_connection(alias)
