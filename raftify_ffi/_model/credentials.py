"""`Credentials`: how a node or client proves who it is. The engine parses them, and falls back on the variables."""

import os
import re
from collections.abc import Hashable, Sequence
from contextlib import suppress
from dataclasses import dataclass, fields, replace
from typing import Any, Final

from .._errors import InvalidConfig
from .._util.hidden import VARIABLE_BY_SETTING, Hidden
from .._util.key_text import has_credential
from .native_config import checked
from .paths import check_not_key_text, expand_path
from .tls import TlsConfig, checked_tls, pinned

#: One secret or token, or several during a rotation. The attribute `Config.secret` is also accepted.
Credential = str | Sequence[str] | Hidden
FilePath = str | os.PathLike[str]

SECRET_VARIABLES: Final = ("RAFTIFY_SECRET", "RAFTIFY_SECRET_FILE")
TOKEN_VARIABLES: Final = ("RAFTIFY_ACCESS_TOKEN", "RAFTIFY_ACCESS_TOKEN_FILE")
VARIABLES: Final = (*SECRET_VARIABLES, *TOKEN_VARIABLES, "RAFTIFY_INSECURE")
#: The settings that a URL may have, because none of them is confidential.
URL_OPTIONS: Final = ("token_file", "secret_file", "insecure")
_FILES: Final = ("token_file", "secret_file")
#: Makes the engine ignore the variables of tokens.
_NO_TOKEN: Final = Hidden("token", "")


@dataclass(frozen=True)
class Credentials:
    """The settings that were given. Each field is also a keyword argument of the clients."""

    tls: TlsConfig | None = None
    token: Hidden | None = None
    token_file: str | None = None
    secret: Hidden | None = None
    secret_file: str | None = None
    insecure: bool | None = None

    @classmethod
    def of(
        cls,
        tls: TlsConfig | None = None,
        token: Credential | None = None,
        token_file: FilePath | None = None,
        secret: Credential | None = None,
        secret_file: FilePath | None = None,
        insecure: bool | None = None,
    ) -> Credentials:
        """Checks the types of a caller's arguments, and raises `InvalidConfig` if one is wrong."""
        return cls(
            checked_tls(tls),
            hidden("token", token),
            _checked_file("token_file", token_file),
            hidden("secret", secret),
            _checked_file("secret_file", secret_file),
            None if insecure is None else checked("insecure", "flag", insecure),
        )

    def arguments(self) -> dict[str, Any]:
        """Returns the keyword arguments that give a new client these credentials."""
        values = {field.name: getattr(self, field.name) for field in fields(self)}
        return {name: value for name, value in values.items() if value is not None}

    def settings(self) -> dict[str, Any]:
        """Returns the settings under the engine's names for them."""
        given = self.arguments()
        given.pop("tls", None)
        for name in given.keys() & _FILES:
            given[name] = expand_path(name, given[name])
        return given if self.tls is None else given | self.tls.settings()

    def as_node(self) -> Credentials:
        """Returns the credentials for a node's own clients. They never use a token that is meant for the application."""
        return replace(self, token=_NO_TOKEN)

    def with_secret_of_variables(self) -> Credentials:
        """Returns the credentials with the secret that a node would start with now, even if that is none.

        The node's own clients connect later, when the variables may have changed.
        """
        if self.tls is not None or self.secret is not None or self.secret_file is not None:
            return self

        text, file = (os.environ.get(name, "") for name in SECRET_VARIABLES)
        return replace(self, secret=Hidden("secret", text), secret_file=file or None)

    def pinned(self) -> Credentials:
        """Makes the paths of existing files absolute, for connections that follow a change of the working directory."""
        paths: dict[str, Any] = {}
        for name in _FILES:
            path = getattr(self, name)
            if path is not None and os.path.isfile(path):
                with suppress(OSError):  # the working directory was deleted
                    paths[name] = os.path.join(os.getcwd(), path)
        return replace(self, tls=pinned(self.tls), **paths)

    def is_given(self) -> bool:
        """Returns whether there are certificates, a token or a secret, not counting the variables."""
        return bool(self.arguments().keys() - {"insecure"})

    def cache_key(self) -> Hashable:
        """Returns a value that is equal only for clients that would present the same credentials now."""
        variables = [os.environ.get(name, "") for name in VARIABLES]
        return self.pinned(), Hidden("secret", "\0".join(variables))


def hidden(name: str, value: Credential | None) -> Hidden | None:
    """Wraps the value of the setting `secret` or `token`. Its errors never quote the value."""
    if value is None or isinstance(value, Hidden):
        return value

    parts = list(value) if isinstance(value, (list, tuple)) else [value]
    texts = [part for part in parts if isinstance(part, str)]
    if len(texts) < len(parts):
        reason = f"must be text, not {type(value).__name__}; to read it from a file, use {name}_file"
        raise InvalidConfig(f"{name}: {reason}", field=name)

    text = ",".join(texts)
    # An unset variable often leaves "", and falling back on another credential could grant more rights.
    if re.fullmatch(r"[\s,]*", text):
        command = "secret new" if name == "secret" else "secret token ROLE"
        raise InvalidConfig(f"{name}: the value is empty; use the output of `raftify_cli {command}`", field=name)
    if not has_credential(text):
        check_not_key_text(name, text)
    return Hidden(name, text.encode(errors="replace").decode())


def is_any_set(variables: Sequence[str]) -> bool:
    """Returns whether one of the variables has a value."""
    return any(os.environ.get(name) for name in variables)


def misplaced_advice(name: str) -> str:
    """Returns what to do about a credential in a place that takes only a URL. `name` is `token` or `secret`."""
    return f"set the variable {VARIABLE_BY_SETTING[name]} instead, or add {name}_file=PATH to the URL"


def _checked_file(name: str, path: FilePath | None) -> str | None:
    if path is None:
        return None
    text: str = checked(name, "path", path)
    if not text.strip():
        raise InvalidConfig(f"{name}: the path is empty; give the path of the file", field=name, value=path)
    return text
