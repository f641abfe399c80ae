"""Writes the source of a migration, for the error of a release that needs one."""

from __future__ import annotations

import json

from ..definition.interface import Interface
from .merging import Difference
from .schema import Schema


def class_line(interface: Interface, active: int) -> str:
    """Returns the first line of the class that follows the version `active`."""
    cls = interface.cls
    words = [base.__name__ for base in cls.__bases__]
    if interface.name != cls.__name__:
        words.append(f"name={json.dumps(interface.name)}")
    words += [f"version={active + 1}", f"before={cls.__name__}V{active}"]
    return f"class {cls.__name__}({', '.join(words)}):"


def migration_source(interface: Interface, recorded: Schema, differences: list[Difference]) -> str:
    return class_line(interface, interface.version)
