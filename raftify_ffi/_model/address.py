"""Validation of addresses and node ids. An address is a `host:port` string. Host names are kept as given, and resolved
on each connection attempt.
"""

from .._errors import InvalidConfig
from .paths import check_not_key_text


def checked_address(value: object, field: str, whose: str = "") -> str:
    """Returns the address as a string, or raises `InvalidConfig` if it is invalid. The error names the field, and
    `whose` address it is if the field has several.
    """
    shown = f"{value!r} (the address of {whose})" if whose else repr(value)
    if not isinstance(value, str):
        raise InvalidConfig(f'{field}: {shown} must be a string of the form "host:port"', field=field, value=value)
    check_not_key_text(field, value)
    if "://" in value or value != value.strip() or len(value.split()) > 1:
        scheme, found, _ = value.partition("://")
        extra = f"a {scheme}:// prefix" if found else "whitespace"
        raise InvalidConfig(
            f'{field}: {shown} must not contain {extra}; use the form "host:port"', field=field, value=value
        )
    host, colon, port = value.rpartition(":")
    if not colon or not host or not (value.isascii() and port.isdigit()) or int(port) > 65535:
        raise InvalidConfig(
            f'{field}: {shown} must have the form "host:port", with a port from 0 to 65535', field=field, value=value
        )
    return str(value)


def checked_node_id(value: object, field: str = "node_id") -> int:
    """Returns the node id. Raises `InvalidConfig` unless it is an integer from 1 to 2**64 - 1."""
    if isinstance(value, bool) or not isinstance(value, int) or not 0 < value < 2**64:
        raise InvalidConfig(f"{field}: {value!r} must be an integer from 1 to 2**64 - 1", field=field, value=value)
    return int(value)


def local_address(listen_addr: str, raft_addr: str) -> str:
    """Returns the address at which a node's own process reaches it."""
    host, _, port = listen_addr.rpartition(":")
    host = {"0.0.0.0": "127.0.0.1", "[::]": "[::1]"}.get(host, host)
    return f"{host}:{int(port) or raft_addr.rpartition(':')[2]}"
