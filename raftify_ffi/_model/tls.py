"""`TlsConfig`: the certificates of a node or of a client."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from .._errors import InvalidConfig
from .native_config import checked, invalid
from .paths import expand_path


@dataclass(frozen=True)
class TlsConfig:
    """The certificates of a node or client, as paths of PEM files. With them every connection is
    TLS 1.3, and both sides have to show a certificate of a CA in `ca`.

    - `cert`: the certificate of this side, followed by those between it and the CA.
    - `key`: its private key, not encrypted.
    - `ca`: the certificates of the CAs that are accepted. Everybody with a certificate of such a CA
      is trusted like a member, so keep this CA for one cluster alone.
    - `server_name`: the name in the certificates of the nodes, if one name stands for all of them.

    A node's certificate has to name the host of its `raft_addr` (or `server_name`), and to be valid
    for a server and for a client. A client's certificate may have any name.

    The files are read when the node or client starts; `TlsError` says what is wrong with one. They
    are read again before a connection if they have changed, so you can replace them while the
    program runs. If new files cannot be used, the old ones stay in use and the log has a line about
    it.
    """

    cert: str | os.PathLike[str]
    key: str | os.PathLike[str]
    ca: str | os.PathLike[str]
    #: The name that the certificate of a node has to have when this side connects to it. None: the
    #: host that is dialled.
    server_name: str | None = None

    def __post_init__(self) -> None:
        for name in ("cert", "key", "ca"):
            object.__setattr__(self, name, checked(f"tls.{name}", "path", getattr(self, name)))
        if self.server_name is not None:
            checked("tls.server_name", "text", self.server_name)

    def settings(self) -> dict[str, str]:
        """Returns the settings under the names that the library has for them."""
        files = {f"tls_{name}": expand_path(f"tls.{name}", getattr(self, name)) for name in ("cert", "key", "ca")}
        return files if self.server_name is None else {**files, "tls_server_name": self.server_name}

    @classmethod
    def from_dict(cls, settings: Mapping[str, Any]) -> TlsConfig:
        """Returns a `TlsConfig` from plain data with the keys `cert`, `key`, `ca` and
        `server_name`. Raises `InvalidConfig`, which names the key, if one is missing or unknown."""
        names = {"cert", "key", "ca", "server_name"}
        for name in sorted(settings.keys() - names):
            raise InvalidConfig(
                f"tls.{name}: there is no setting of this name; use cert, key, ca and server_name", field=f"tls.{name}"
            )
        for name in sorted(names - settings.keys() - {"server_name"}):
            raise InvalidConfig(
                f"tls.{name}: is not set; TLS takes cert, key and ca together", field=f"tls.{name}", value=None
            )
        return cls(**settings)


def checked_tls(value: object) -> TlsConfig | None:
    if value is not None and not isinstance(value, TlsConfig):
        raise invalid("tls", value, "is not a TlsConfig")
    return value
