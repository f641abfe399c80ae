"""Turns an entry of `DATABASES` into the URL of its cluster."""

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final
from urllib.parse import parse_qsl, urlencode

from django.core.exceptions import ImproperlyConfigured

from .... import InvalidConfig, dbapi
from ...._model.credentials import SECRET_VARIABLES, TOKEN_VARIABLES, Credentials, is_any_set, misplaced_advice
from ...._model.url import AUTHENTICATION_ADVICE, OPTIONS, duration_option, is_url
from ...._util.key_text import without_credentials
from ....dbapi._url import SQL_OPTIONS, parse_url
from .._temporary_node import secret_file_of

#: The options that do not go into the URL. dj-database-url's `ssl_require` adds `sslmode`.
_OWN_OPTIONS: Final = ("init_command", "timeout", "transaction_mode", "sslmode")
_URL_OPTIONS: Final = tuple(name for name in (*OPTIONS, *SQL_OPTIONS) if name not in _OWN_OPTIONS)
_OPTIONAL_TLS: Final = (None, "", "disable", "allow", "prefer")
_EXAMPLE: Final = "raftify://HOST:PORT?node=HOST:PORT&node=HOST:PORT"
_HOST: Final = re.compile(r"(?P<host>[\w.-]+|\[[\w:.%-]+\])(?::(?P<port>\d+))?|(?P<ipv6>[\w.]*:[\w.]*:[\w:.%-]*)")


class TemporaryUrl(str):
    """The `NAME` of a test database. Django copies it to mirrors and to worker processes, with the URLs of its clones."""

    clones: dict[str, TemporaryUrl]


class _InvalidSetting(Exception):
    def __init__(self, reason: str, *keys: str) -> None:
        self.reason, self.keys = reason, keys


def is_ours(connection: Any) -> bool:
    """Returns whether one of Django's connections uses this backend, or a subclass of it."""
    return hasattr(connection, "migration_lock")


def setting_name(connection: Any, *keys: str) -> str:
    return "DATABASES" + "".join(f"[{key!r}]" for key in (connection.alias, *keys))


def checked_url(connection: Any) -> str:
    """Returns the URL of a connection's cluster. Raises `ImproperlyConfigured` if any of its settings is invalid."""
    try:
        return url_of(connection.settings_dict)
    except _InvalidSetting as error:
        problem = without_credentials(f"{setting_name(connection, *error.keys)} {error.reason}")
    raise ImproperlyConfigured(problem)


def url_of(settings: Mapping[str, Any]) -> str:
    """Returns the URL that `NAME`, or `HOST` and `PORT`, describe together with `OPTIONS`."""
    name, options = settings["NAME"], settings["OPTIONS"]
    _check_options(options)
    for key in ("USER", "PASSWORD"):
        if settings[key]:
            raise _InvalidSetting(f"is not used by this backend; remove it, and {AUTHENTICATION_ADVICE}", key)
    if isinstance(name, TemporaryUrl):  # the other settings still describe the real cluster
        return name
    query = [(key, value) for key in _URL_OPTIONS if key != "node" for value in _values(options.get(key))]
    if is_url(name):
        for keys, value in (
            (["HOST"], settings["HOST"]),
            (["PORT"], settings["PORT"]),
            (["OPTIONS", "node"], options.get("node")),
        ):
            if value:
                raise _InvalidSetting("cannot be combined with a URL in NAME; remove one of them", *keys)
        url: str = name.strip()
    elif not settings["HOST"]:
        raise _InvalidSetting(
            f"is {str(name)!r}; set it to the URL of a cluster, as in {_EXAMPLE}, or set HOST and PORT instead", "NAME"
        )
    elif name:
        reason = "a cluster has only one database; remove it, or the path of your database URL"
        raise _InvalidSetting(f"is {str(name)!r}, but {reason}", "NAME")
    else:
        first, *others = _addresses(settings["HOST"], settings["PORT"], "HOST")
        others += _addresses(options.get("node"), settings["PORT"], "OPTIONS", "node")
        url, query = f"raftify://{first}", [*(("node", addr) for addr in others), *query]
    url = _with_options(url, query)
    try:
        cluster = parse_url(url)
    except dbapi.ProgrammingError as error:
        raise _InvalidSetting(f"is invalid: {error}", *(["NAME"] if url == name else [])) from None
    return url if options.get("sslmode") in _OPTIONAL_TLS else _encrypted_url(url, cluster.credentials)


def _with_options(url: str, options: list[tuple[str, str]]) -> str:
    if not options:
        return url
    return url + ("&" if "?" in url else "?") + urlencode(options, safe=":/")


def _encrypted_url(url: str, credentials: Credentials) -> str:
    """Returns a URL whose connections are encrypted, even if RAFTIFY_INSECURE is set."""
    if credentials.insecure:
        raise _InvalidSetting("requires TLS; remove the option insecure", "OPTIONS", "sslmode")
    if not credentials.is_given() and not is_any_set((*TOKEN_VARIABLES, *SECRET_VARIABLES)):
        raise _InvalidSetting(f"requires TLS; {AUTHENTICATION_ADVICE}", "OPTIONS", "sslmode")

    if credentials.tls is None and credentials.insecure is None:
        return _with_options(url, [("insecure", "false")])
    return url


def temporary_url(settings: Mapping[str, Any], addr: str) -> TemporaryUrl:
    """Returns the URL of a test node. It has the real URL's timeouts, and is the local node if the real URL has one."""
    query = parse_qsl(str(settings["NAME"]).partition("?")[2])
    query += [
        (name, value) for name in ("statement_timeout", "local") for value in _values(settings["OPTIONS"].get(name))
    ]
    kept = {name: addr if name == "local" else value for name, value in query if name.endswith(("timeout", "local"))}
    url = TemporaryUrl(_with_options(f"raftify://{addr}", [*kept.items(), ("secret_file", secret_file_of(addr))]))
    url.clones = {}
    return url


def _check_options(options: Mapping[str, Any]) -> None:
    for key in options:
        if key in ("token", "secret"):
            raise _InvalidSetting(f"is not supported; {misplaced_advice(key)}", "OPTIONS", key)
        if key not in (known := (*_OWN_OPTIONS, *_URL_OPTIONS)):
            raise _InvalidSetting(f"is unknown; use {', '.join(known)}", "OPTIONS", key)
    if options.get("timeout") is not None:
        try:
            duration_option("timeout", options["timeout"])
        except InvalidConfig as error:
            raise _InvalidSetting(f"is invalid: {error}", "OPTIONS") from None


def _values(setting: object) -> list[str]:
    """Returns the values of a setting as text. An unset environment variable often leaves None or ""."""
    values = setting if isinstance(setting, list | tuple) else [setting]
    return [str(value) for value in values if value not in (None, "")]


def _addresses(setting: object, default_port: object, *keys: str) -> Iterator[str]:
    """Yields the `host:port` of each node in a list, or in text with commas."""
    for text in (part.strip() for value in _values(setting) for part in value.split(",")):
        if (node := _HOST.fullmatch(text)) is None:  # the message leaves out the text, which may contain a password
            raise _InvalidSetting("is invalid; list each node as HOST or HOST:PORT, or put a URL in NAME", *keys)
        if not (port := node["port"] or str(default_port or "").strip()).isdigit():
            raise _InvalidSetting(f"is {default_port!r}; set it to the port of the node {text!r}", "PORT")
        yield f"{node['host'] or '[' + node['ipv6'] + ']'}:{port}"
