"""Lets callers catch their own subclass of `Refused` while the `before=` class from a copied module serves the calls."""

import sys
from typing import Any

from ..._errors import Refused
from ..definition.replicated import versions_of


def as_newest_refusal(error: Refused, newest: type[Any]) -> Refused:
    """Returns the refusal as the class with the same name in the newest version's code, if its own class is a copy."""
    kind = newest_refusal_class(error, newest)
    return error if kind is None else error._as_class(kind)


def newest_refusal_class(error: Refused, newest: type[Any]) -> type[Refused] | None:
    """Returns None unless the refusal's class is a copy."""
    if type(error) is Refused:
        return None

    for interface in versions_of(newest).values():
        for module in _counterparts(type(error).__module__, interface.cls.__module__, newest.__module__):
            kind: Any = sys.modules.get(module)
            for name in type(error).__qualname__.split("."):
                kind = getattr(kind, name, None)
            if isinstance(kind, type) and issubclass(kind, Refused) and kind is not type(error):
                return kind
    return None


def _counterparts(module: str, old: str, new: str) -> list[str]:
    """Returns where the original of a module could be. `old` and `new` are the modules of the two versions."""
    if old == new:
        return []
    if module == old:
        return [new]

    # A whole package was copied, as in `shop_v1.errors` beside `shop_v1.store`.
    old_package, new_package = old.rpartition(".")[0], new.rpartition(".")[0]
    is_copied = old_package != new_package and f"{module}.".startswith(f"{old_package}.")
    return [new_package + module.removeprefix(old_package)] if is_copied else []
