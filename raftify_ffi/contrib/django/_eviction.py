"""The option `MAX_SIZE`, which lets the cluster evict the keys of a cache alias."""

import math
import time
from collections.abc import Mapping
from typing import Any, Final

from django.conf import settings
from django.contrib.sessions.backends import cache as cache_sessions
from django.core.exceptions import AppRegistryNotReady, ImproperlyConfigured
from django.utils.module_loading import import_string

from ... import QuotaExceeded, kit
from ..._ffi.logs import package_logger
from ..._model.sizes import SIZE_FORMS, to_bytes
from ..._util.escape import escape

logger = package_logger("raftify.django")

#: How often a process checks the limit in the cluster, which may have been replaced, and repeats a warning.
_INTERVAL_S: Final = 60.0


def max_size_of(params: Mapping[str, Any]) -> int | None:
    """Returns the `MAX_SIZE` in the settings of an alias, in bytes."""
    if (value := params.get("OPTIONS", {}).get("MAX_SIZE")) is None:
        return None
    size = to_bytes(value) if isinstance(value, str) else value
    if isinstance(size, bool) or not isinstance(size, int) or not 0 < size < 1 << 63:
        raise ImproperlyConfigured(
            f"the MAX_SIZE of a RaftifyCache must be a positive number of bytes or {SIZE_FORMS}, not {value!r}"
        )
    return size


def _are_sessions_only_cached() -> bool:
    """Returns whether the session engine is Django's `cache` engine or a subclass of it, such as ours."""
    try:
        return issubclass(import_string(f"{settings.SESSION_ENGINE}.SessionStore"), cache_sessions.SessionStore)
    except ImportError, AppRegistryNotReady:  # the site is still being imported, and is checked again afterwards
        return False


def check_aliases() -> None:
    """Raises if sessions could be evicted, or if two aliases give the same keys different limits."""
    seen: dict[tuple[str, str], tuple[str, int]] = {}
    for alias, params in settings.CACHES.items() if settings.configured else ():
        if not params.get("BACKEND", "").startswith(__package__) or (size := max_size_of(params)) is None:
            continue
        if alias == settings.SESSION_CACHE_ALIAS and _are_sessions_only_cached():
            raise ImproperlyConfigured(
                f"the cache {alias!r} has the option MAX_SIZE, but it is the SESSION_CACHE_ALIAS, and evicting a session "
                "logs its user out; give sessions an alias of their own, without MAX_SIZE"
            )
        keys = str(params.get("LOCATION")), params.get("KEY_PREFIX", "")
        other, other_size = seen.setdefault(keys, (alias, size))
        if other_size != size:
            raise ImproperlyConfigured(
                f"the caches {other!r} and {alias!r} share their keys, but have different MAX_SIZE options; give each "
                "its own KEY_PREFIX"
            )


class SizeLimit:
    """Keeps the limit of a cache set in the cluster. All the backends of one alias in a process share it."""

    def __init__(self, keys: kit.BlockingDict[Any], max_size: int) -> None:
        self.keys, self._max_size = keys, max_size
        self._check_at = self._warn_at = -math.inf

    def declare(self) -> None:
        """Call this before a write."""
        if time.monotonic() < self._check_at:
            return
        if (info := self.keys.cache_info()) is None or info.max_size != self._max_size:
            self.keys.set_max_size(self._max_size)
        self._check_at = time.monotonic() + _INTERVAL_S

    def report_full(self, error: QuotaExceeded) -> None:
        if time.monotonic() >= self._warn_at:
            self._warn_at = time.monotonic() + _INTERVAL_S
            logger.warning("values are not being cached: %s", escape(str(error)))
