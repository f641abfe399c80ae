"""Parses connection URLs, such as `raftify://ann:7001?node=bob:7001&timeout=10`."""

from __future__ import annotations

import math
from sqlite3 import ProgrammingError
from typing import Final
from urllib.parse import parse_qsl, urlsplit

from .._model.tls import TlsConfig
from ..kit._sqlite.sessions import Settings

_FORM: Final = "use raftify://HOST:PORT?node=HOST:PORT&node=HOST:PORT"
_TLS_FILES: Final = ("tls_cert", "tls_key", "tls_ca")
_OPTIONS: Final = ("node", "timeout", "statement_timeout", "foreign_keys", *_TLS_FILES, "tls_server_name")
_BOOLEANS: Final = {"on": True, "true": True, "1": True, "off": False, "false": False, "0": False}


def parse_url(url: str, timeout: float | None = None) -> Settings:
    """Returns the settings in a URL. `timeout` overrides the URL's own."""
    try:
        parts = urlsplit(str(url))
    except ValueError as error:
        raise ProgrammingError(f"the URL is invalid ({error}); {_FORM}") from None
    if "@" in parts.netloc:
        raise ProgrammingError("the URL has a user name; clients authenticate with tls_cert, tls_key and tls_ca")
    if parts.scheme != "raftify" or parts.path.strip("/") or parts.fragment:
        raise ProgrammingError(f"{url!r} is not the URL of a cluster; {_FORM}")
    addrs, options = [parts.netloc], {}
    for name, value in parse_qsl(parts.query, keep_blank_values=True):
        if name not in _OPTIONS:
            raise ProgrammingError(f"the URL option {name!r} is unknown; the options are {', '.join(_OPTIONS)}")
        if name == "node":
            addrs.append(value)
        elif name in options:
            raise ProgrammingError(f"the URL option {name} is repeated; give it once")
        else:
            options[name] = value
    for addr in addrs:
        host, _, port = addr.rpartition(":")
        if not host or "," in host or not port.isdecimal():
            raise ProgrammingError(f"{addr!r} is not the address of one node; {_FORM}")
    settings = Settings(addrs, _tls(options))
    if timeout is not None:
        options["timeout"] = str(timeout)
    settings.lock_timeout = _seconds(options, "timeout", settings.lock_timeout)
    settings.statement_timeout = _seconds(options, "statement_timeout", settings.statement_timeout)
    enforced = _BOOLEANS.get(options.get("foreign_keys", "off").lower())
    if enforced is None:
        raise ProgrammingError(f"foreign_keys={options['foreign_keys']!r}: it must be on or off")
    if enforced:
        settings.flags.add("foreign_keys")
    return settings


def _seconds(options: dict[str, str], name: str, default: float) -> float:
    try:
        seconds = float(options.get(name, default))
    except ValueError:
        seconds = math.nan
    if not 0 <= seconds < math.inf:
        raise ProgrammingError(f"{name}={options[name]!r}: it must be a number of seconds")
    return seconds


def _tls(options: dict[str, str]) -> TlsConfig | None:
    given = {name.removeprefix("tls_"): value for name, value in options.items() if name.startswith("tls_")}
    if not given:
        return None
    for name in _TLS_FILES:
        if not options.get(name):
            raise ProgrammingError(f"the URL option {name} is missing; TLS needs tls_cert, tls_key and tls_ca")
    return TlsConfig.from_dict(given)
