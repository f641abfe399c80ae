"""A cache backend and a session engine for Django (docs/integrations/django.md)."""

from ._cache import RaftifyCache
from ._lock import Lock, LockError, LockNotOwnedError

__all__ = ["Lock", "LockError", "LockNotOwnedError", "RaftifyCache"]
