"""A cache backend and a session engine for Django (docs/integrations/django.md)."""

import django as _django  # noqa: F401  # if it is missing, the error should not name one of its dependencies

from ._cache import RaftifyCache
from ._lock import Lock, LockError, LockNotOwnedError

__all__ = ["Lock", "LockError", "LockNotOwnedError", "RaftifyCache"]
