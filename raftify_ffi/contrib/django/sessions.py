"""The session engine. Django's own cache engine treats any error as a missing session, so an outage logs users out."""

from __future__ import annotations

from typing import Any

from django.contrib.sessions.backends import cache

from ... import RaftError


class SessionStore(cache.SessionStore):  # type: ignore[misc]
    """Stores sessions in the cache `SESSION_CACHE_ALIAS`, and raises `RaftError` if the cluster is unavailable."""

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

    def _loaded(self, data: Any) -> Any:
        if data is None:
            self._session_key = None
            return {}
        return data
