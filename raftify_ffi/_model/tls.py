"""`TlsConfig`: the certificates of a node or of a client."""

import os
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from .._errors import InvalidConfig
from .native_config import checked, invalid
from .paths import expand_path
from .setting_names import explains_unknown_names

_DAY_S: Final = 86_400


@explains_unknown_names
@dataclass(frozen=True)
class TlsConfig:
    """The certificates of a node or client, as paths of PEM files. Enables mutual TLS 1.3 on every connection.

    Both sides must present a certificate signed by a CA in `ca`. A node's certificate must name the host of its
    `raft_addr`, or `server_name`, and be valid for both server and client authentication. A client's certificate can
    have any name. A certificate can carry a role that limits its rights, such as `URI:raftify-role:read-only`.

    The files are read at startup, and `TlsError` is raised if one cannot be used. Changed files are read again
    before the next connection, so you can rotate certificates without a restart. If the new files cannot be used,
    that is logged and the old ones stay in use.
    """

    #: This side's certificate and any intermediate certificates, in any order.
    cert: str | os.PathLike[str]
    #: The certificate's private key, unencrypted.
    key: str | os.PathLike[str]
    #: The trusted CA certificates. Use a separate CA for each cluster.
    ca: str | os.PathLike[str]
    #: The name to expect in every node's certificate. Defaults to the host being connected to.
    server_name: str | None = None
    #: Whether to reject certificates that have no role. Otherwise they have all the rights of a member.
    require_role: bool = False
    #: The role of each SPIFFE ID, for certificates whose only URI is that ID. Other certificates then need a role of
    #: their own.
    roles: Mapping[str, str] | None = field(default=None, hash=False)

    def __post_init__(self) -> None:
        for name in ("cert", "key", "ca"):
            object.__setattr__(self, name, checked(f"tls.{name}", "path", getattr(self, name)))
        if self.server_name is not None:
            checked("tls.server_name", "text", self.server_name)
        if not isinstance(self.require_role, bool):
            raise invalid("tls.require_role", self.require_role, "must be True or False")
        if self.roles is not None:
            object.__setattr__(self, "roles", _checked_roles(self.roles))

    def settings(self) -> dict[str, str]:
        """Returns the settings under the engine's names for them."""
        files = {f"tls_{name}": expand_path(f"tls.{name}", getattr(self, name)) for name in ("cert", "key", "ca")}
        if self.require_role:
            files["tls_require_role"] = "true"
        if self.roles:
            files["tls_roles"] = ",".join(f"{spiffe_id}={role}" for spiffe_id, role in self.roles.items())
        return files if self.server_name is None else {**files, "tls_server_name": self.server_name}

    @classmethod
    def from_dict(cls, settings: Mapping[str, Any]) -> TlsConfig:
        """Creates a `TlsConfig` from a mapping whose keys are the names of its fields.

        Raises:
            InvalidConfig: A required key is missing, or a key is unknown.
        """
        required = {"cert", "key", "ca"}
        for name in sorted(settings.keys() - required - {"server_name", "require_role", "roles"}):
            raise InvalidConfig(
                f"tls.{name}: unknown setting; the TLS settings are cert, key, ca, server_name, require_role and roles",
                field=f"tls.{name}",
            )
        for name in sorted(required - settings.keys()):
            raise InvalidConfig(
                f"tls.{name}: this setting is missing; TLS requires cert, key and ca", field=f"tls.{name}", value=None
            )
        return cls(**settings)


def _checked_roles(roles: object) -> dict[str, str]:
    """Returns a copy of `roles`. The engine checks the IDs and the names of the roles."""
    # An empty mapping would leave all rights to every certificate, which its author cannot have meant.
    copy = dict(roles) if isinstance(roles, Mapping) else {}
    if copy and all(isinstance(text, str) and "," not in text for item in copy.items() for text in item):
        return copy
    raise invalid(
        "tls.roles", roles, 'must map each SPIFFE ID to one role, as in {"spiffe://example.org/web": "client"}'
    )


def pinned(tls: TlsConfig | None) -> TlsConfig | None:
    """Makes the paths of existing files absolute, for connections that follow a change of the working directory."""
    if tls is None:
        return None
    try:
        paths: dict[str, Any] = {name: os.path.join(os.getcwd(), getattr(tls, name)) for name in ("cert", "key", "ca")}
    except OSError:  # the working directory was deleted
        return tls
    return replace(
        tls,
        **{
            name: path for name, path in paths.items() if os.path.isfile(path) and path != os.fspath(getattr(tls, name))
        },
    )


def checked_tls(value: object) -> TlsConfig | None:
    if value is not None and not isinstance(value, TlsConfig):
        raise invalid("tls", value, "must be a TlsConfig")
    return value


def expiry_phrase(expires: float, renewal_due: float | None, now: float) -> str:
    """Says when a certificate expires if its renewal is due, and otherwise returns an empty string. All times are Unix
    times.
    """
    if renewal_due is None or now < renewal_due:
        return ""
    left = expires - now
    if left <= 0:
        return "has expired"
    if left <= 3600:
        return "expires within an hour"
    return f"expires in {left // _DAY_S:.0f} days" if left >= 2 * _DAY_S else "expires within 2 days"


def certificate_warning(
    node_id: int, expires: float, renewal_due: float | None, now: float, intermediate: str | None = None
) -> str:
    """Returns the warning about a node's certificate, or the `intermediate` in its chain, that has expired or is about
    to. Otherwise returns an empty string.
    """
    when = expiry_phrase(expires, renewal_due, now)
    if not when:
        return ""
    if intermediate is not None:
        when = f"has an intermediate that {when} ({intermediate})"
    return f"the certificate of node {node_id} {when}; replace its files, which needs no restart"
