"""Makes the settings classes raise `InvalidConfig` for an unknown name, with advice."""

import functools
import inspect
from collections.abc import Collection
from typing import Any, Final
lazy import difflib

from .._errors import InvalidConfig

#: The names that each settings class accepts, by the class's name.
_NAMES: Final[dict[str, Collection[str]]] = {}
#: How each class is passed to a node.
_USAGE: Final = {
    "Config": "Config({name}=…)",
    "RaftConfig": "Config(raft_config=RaftConfig({name}=…))",
    "TlsConfig": "Config(tls=TlsConfig({name}=…))",
}
TOKEN_ADVICE: Final = "a token is for clients; give a node the cluster's secret, as secret or secret_file"


class _UnknownSetting(InvalidConfig, TypeError):
    """It is also a `TypeError`, which programs catch for an unknown keyword argument."""


def explains_unknown_names[T](cls: type[T]) -> type[T]:
    """Decorates a settings class. Its signature stays the same."""
    init = cls.__init__
    names = _NAMES[cls.__name__] = tuple(inspect.signature(cls).parameters)

    @functools.wraps(init)
    def checked_init(self: T, *args: Any, **settings: Any) -> None:
        for name in settings:
            if name not in names:
                raise _UnknownSetting(f"{name}: {_advice(cls.__name__, name)}", field=name, value=settings[name])
        init(self, *args, **settings)

    cls.__init__ = checked_init  # type: ignore[method-assign,assignment]
    return cls


def _advice(class_name: str, name: str) -> str:
    for owner, names in _NAMES.items():
        plain = name.removeprefix("tls_") if owner == "TlsConfig" else name
        if plain in names:
            return f"this is not a setting of {class_name}; write {_USAGE[owner].format(name=plain)}"

    if name in ("peers", "nodes", "members"):
        return "pass the initial members to Raft.build, or write Config(initial_peers=…)"

    if name in ("token", "token_file"):
        return TOKEN_ADVICE

    owners = {known: owner for owner, names in _NAMES.items() for known in names}
    if alike := difflib.get_close_matches(name, owners, 1):
        return f"unknown setting; did you mean {_USAGE[owners[alike[0]]].format(name=alike[0])}?"
    return "unknown setting; look up its name in the settings reference"
