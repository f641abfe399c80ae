"""The session engine. It differs from Django's own cache engine in two ways:

- That one treats any error as a missing session, so an outage logs users out.
- It checks that a session exists and saves it in two steps, so a concurrent request can undo a logout.
"""

from copy import copy
from typing import Any

from asgiref.sync import sync_to_async
from django.contrib.sessions.backends import cache
from django.contrib.sessions.backends.base import UpdateError

from ... import RaftError
from ._cache import RaftifyCache


class SessionStore(cache.SessionStore):  # type: ignore[misc]
    """Stores sessions in the cache `SESSION_CACHE_ALIAS`, and raises `ConnectionError` during an outage."""

    _cache: Any

    def __init__(self, session_key: str | None = None) -> None:
        super().__init__(session_key)
        if isinstance(self._cache, RaftifyCache) and self._cache.ignores_outages:
            self._cache = copy(self._cache)
            self._cache.ignores_outages = False

    def load(self) -> Any:
        try:
            data = self._cache.get(self.cache_key)
        except RaftError:
            raise
        except Exception:  # the session can no longer be unpickled
            data = None
        return self._loaded(data)

    async def aload(self) -> Any:
        try:
            data = await self._cache.aget(await self.acache_key())
        except RaftError:
            raise
        except Exception:
            data = None
        return self._loaded(data)

    def save(self, must_create: bool = False) -> None:
        # Test settings often replace the cache, but not the engine.
        if must_create or self.session_key is None or not isinstance(self._cache, RaftifyCache):
            super().save(must_create)
        elif not self._cache._replace(self.cache_key, self._get_session(), self.get_expiry_age()):
            raise UpdateError

    async def asave(self, must_create: bool = False) -> None:
        await sync_to_async(self.save)(must_create)

    def _loaded(self, data: Any) -> Any:
        if data is None:
            self._session_key = None
            return {}
        return data
