"""A cache backend and a session engine for Django (docs/integrations/django.md)."""

from ._cache import RaftifyCache

__all__ = ["RaftifyCache"]
