"""Cluster URLs, such as `raftify://ann:7001/shop?node=bob:7001`. The clients, the kit, the CLI and the SQL drivers all
parse them here."""

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final
from urllib.parse import parse_qsl, unquote, urlsplit

from .._errors import InvalidArgument, InvalidConfig
from .._ffi.durations import to_seconds
from .._util.key_text import has_credential
from .address import checked_address
from .credentials import URL_OPTIONS, Credentials, misplaced_advice
from .paths import check_not_key_text
from .tls import TlsConfig

_FORM: Final = "use raftify://HOST:PORT?node=HOST:PORT&node=HOST:PORT"
AUTHENTICATION_ADVICE: Final = (
    "authenticate with RAFTIFY_ACCESS_TOKEN, the option token_file, or tls_cert, tls_key and tls_ca"
)
SCHEMES: Final = ("raftify", "sqlite+raftify")
_TLS_FILES: Final = ("tls_cert", "tls_key", "tls_ca")
OPTIONS: Final = ("node", "timeout", "level", *_TLS_FILES, "tls_server_name", *URL_OPTIONS)
_BOOLEANS: Final = {"on": True, "true": True, "1": True, "off": False, "false": False, "0": False}
_NODE: Final = re.compile(r"(?:\[[^\s\[\],/@]+\]|[^\s\[\],/@:]+):([0-9]{1,5})")
_PREFIX: Final = re.compile(r"[\w.-]{0,100}")


@dataclass(frozen=True)
class ClusterUrl:
    """How to reach a cluster."""

    addrs: tuple[str, ...]
    credentials: Credentials = field(default_factory=Credentials)
    #: The namespace of the kit's names, or "" for none.
    prefix: str = ""
    #: The default deadline of a call in seconds, or None if the URL sets none.
    timeout: float | None = None
    #: The values of the caller's extra options.
    options: Mapping[str, str] = field(default_factory=dict)
    #: Whether the URL has `level=stale`, which makes a client read-only and all of its queries stale reads.
    is_stale: bool = False


def is_prefix(text: str) -> bool:
    """Returns whether a cluster URL can have this prefix."""
    return _PREFIX.fullmatch(text) is not None


def is_node(text: str) -> bool:
    """Returns whether the text is the `host:port` of one node."""
    node = _NODE.fullmatch(text)
    return node is not None and text.isascii() and text.isprintable() and 0 < int(node[1]) < 65536


def is_url(text: object) -> bool:
    """Returns whether the text has the shape of a URL, rather than that of a `host:port`."""
    return isinstance(text, str) and "://" in text


def parse_url(url: str, extra_options: Sequence[str] = ()) -> ClusterUrl:
    """Parses a URL, which may have `extra_options` besides the common ones. Raises `InvalidConfig` if it is invalid."""
    if has_credential(unquote(url)):
        raise _invalid(f"the URL contains a secret or token, which logs would show; {misplaced_advice('token')}")
    check_not_key_text("addr", unquote(url))
    try:
        parts = urlsplit(url.strip())
    except ValueError as error:
        raise _invalid(f"the URL is invalid ({error}); {_FORM}") from None
    if "@" in parts.netloc:  # the message leaves out the URL, which may contain a password
        raise _invalid(f"the URL has a user name; {AUTHENTICATION_ADVICE}")
    if parts.scheme not in SCHEMES or parts.fragment:
        raise _invalid(f"{url!r} is not the URL of a cluster; {_FORM}")
    addrs, options, known = [parts.netloc], {}, (*OPTIONS, *extra_options)
    for name, value in parse_qsl(parts.query, keep_blank_values=True):
        if name in ("token", "secret"):
            raise _invalid(f"a URL cannot have the option {name}, which logs would show; {misplaced_advice(name)}")
        if name not in known:
            raise _invalid(f"the URL option {name!r} is unknown; the options are {', '.join(known)}")
        if name == "node":
            addrs.append(value)
        elif name in options:
            raise _invalid(f"the URL option {name} is repeated; give it once")
        else:
            options[name] = value
    for addr in addrs:
        if not is_node(addr):
            raise _invalid(f"{addr!r} is not the address of one node; {_FORM}")
    prefix = unquote(parts.path).strip("/")
    if not _PREFIX.fullmatch(prefix):
        raise _invalid(f"the URL's prefix {prefix!r} is invalid; use up to 100 letters, digits, '.', '_' and '-'")
    timeout = duration_option("timeout", options["timeout"]) if "timeout" in options else None
    extra = {name: options[name] for name in extra_options if name in options}
    level = options.get("level", "linearizable").lower()
    if level not in ("linearizable", "stale"):
        raise _invalid(f"level={options['level']!r}: it must be linearizable or stale")
    return ClusterUrl(tuple(dict.fromkeys(addrs)), _credentials(options), prefix, timeout, extra, level == "stale")


def cluster_of(addrs: Sequence[str], credentials: Credentials) -> ClusterUrl:
    """Validates the arguments of a client: one URL, or any number of addresses."""
    if not addrs:
        raise InvalidArgument("no address was given; pass the host:port of at least one node")
    for addr in addrs:
        if not isinstance(addr, str):  # such as a list of addresses, or a node id
            text = (
                f'addr: {addr!r} must be a string; pass each "host:port" as a separate argument, as in '
                "connect(*NODES.values())"
            )
            raise InvalidConfig(text, field="addr", value=addr)
    if not any(map(is_url, addrs)):
        return ClusterUrl(tuple(checked_address(addr, "addr") for addr in addrs), credentials)
    if len(addrs) > 1:
        raise _invalid(f"a URL must be the only address; to list more nodes, {_FORM}")
    url = parse_url(addrs[0])
    if url.timeout == 0:
        raise _invalid("the URL option timeout is 0, so every call would fail; use a longer one, or remove it")
    return replace(url, credentials=combined(url.credentials, credentials))


def combined(of_url: Credentials, given: Credentials) -> Credentials:
    """Combines the credentials in a URL and in a client's arguments, which must not contradict each other."""
    arguments = given.arguments()
    for name, value in of_url.arguments().items():
        if arguments.get(name, value) == value:
            continue
        if name == "tls":
            raise _invalid("the URL and the TLS settings name different certificates; remove one of them")
        raise _invalid(f"the URL and the argument {name} have different values; remove one of them")
    return replace(of_url, **arguments)


def flag_option(name: str, value: str) -> bool:
    """Returns the value of an option that is on or off. Raises `InvalidConfig` if it is neither."""
    if value.lower() not in _BOOLEANS:
        raise _invalid(f"{name}={value!r}: it must be on or off")
    return _BOOLEANS[value.lower()]


def duration_option(name: str, value: object) -> float:
    """Returns the value of an option in seconds. Raises `InvalidConfig` if it is not a duration."""
    seconds = to_seconds(value)
    if not 0 <= seconds < math.inf:
        raise _invalid(f"{name}={value!r}: it must be a number of seconds, or a duration such as 500ms or 1h30m")
    return seconds


def _credentials(options: Mapping[str, str]) -> Credentials:
    return Credentials.of(
        _tls(options),
        token_file=options.get("token_file"),
        secret_file=options.get("secret_file"),
        insecure=flag_option("insecure", options["insecure"]) if "insecure" in options else None,
    )


def _tls(options: Mapping[str, str]) -> TlsConfig | None:
    given = {name.removeprefix("tls_"): value for name, value in options.items() if name.startswith("tls_")}
    if not given:
        return None
    for name in _TLS_FILES:
        if not options.get(name):
            raise _invalid(f"the URL option {name} is missing; TLS needs tls_cert, tls_key and tls_ca")
    return TlsConfig.from_dict(given)


def _invalid(message: str) -> InvalidConfig:
    return InvalidConfig(message, field="addr")
