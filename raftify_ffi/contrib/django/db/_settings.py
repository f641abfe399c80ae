"""Checks an entry of `DATABASES`, and keeps the client for its cluster."""

from __future__ import annotations

from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured

from .... import InvalidConfig, dbapi
from ...._model.url import duration_option
from ....dbapi._url import parse_url

_OPTIONS: Final = ("init_command", "timeout", "transaction_mode")
_EXAMPLE: Final = "raftify://HOST:PORT?node=HOST:PORT&node=HOST:PORT"
_IN_URL: Final = f"remove it, and list the nodes in NAME, as in {_EXAMPLE}"
_BY_TLS: Final = "remove it, and authenticate with tls_cert, tls_key and tls_ca in the URL"
_UNUSED: Final = {"HOST": _IN_URL, "PORT": _IN_URL, "USER": _BY_TLS, "PASSWORD": _BY_TLS}

_idle_connections: Final[dict[str, dbapi.Connection]] = {}


def is_ours(connection: Any) -> bool:
    """Returns whether one of Django's connections uses this backend, or a subclass of it."""
    return hasattr(connection, "migration_lock")


def setting_name(connection: Any, *keys: str) -> str:
    return "DATABASES" + "".join(f"[{key!r}]" for key in (connection.alias, *keys))


def checked_url(connection: Any) -> str:
    """Returns the URL of a connection's cluster. Raises `ImproperlyConfigured` if any of its settings is invalid."""

    def invalid(reason: str, *keys: str) -> ImproperlyConfigured:
        return ImproperlyConfigured(f"{setting_name(connection, *keys)} {reason}")

    settings = connection.settings_dict
    url, options = settings["NAME"], settings["OPTIONS"]
    for key, advice in _UNUSED.items():
        if settings[key]:
            raise invalid(f"is not used by this backend; {advice}", key)
    if not isinstance(url, str) or "://" not in url:
        raise invalid(f"is {str(url)!r}; set it to the URL of a cluster, as in {_EXAMPLE}", "NAME")
    try:
        parse_url(url)
    except dbapi.ProgrammingError as error:
        raise invalid(f"is invalid: {error}", "NAME") from None
    for key in options:
        if key not in _OPTIONS:
            raise invalid(f"is unknown; use {', '.join(_OPTIONS)}, or an option of the URL in NAME", "OPTIONS", key)
    if options.get("timeout") is not None:
        try:
            duration_option("timeout", options["timeout"])
        except InvalidConfig as error:
            raise invalid(f"is invalid: {error}", "OPTIONS") from None
    return url


def keep_client(url: str) -> None:
    """Keeps one idle connection. Django connects for each request, and a client ends with its last connection."""
    if url not in _idle_connections:
        _idle_connections.setdefault(url, dbapi.connect(url))


def release_client(url: str) -> None:
    if (db := _idle_connections.pop(url, None)) is not None:
        db.close()
