"""Loads the releases of an application from source text."""

import itertools
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

IMPORTS = """
import msgspec
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from enum import Enum
from typing import Annotated, Literal, NamedTuple, TypedDict
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo
from raftify_ffi import Replicated, Since, Table, Timed, command, kit, on_activation, query
"""
#: Takes a program, and any number of dicts with replacements for its text.
Load = Callable[..., Any]

_numbers = itertools.count()


def edited(text: str, *edits: dict[str, str]) -> str:
    for edit in edits:
        for old, new in edit.items():
            assert old in text, old
            text = text.replace(old, new)
    return text


@pytest.fixture
def load(tmp_path: Path) -> Iterator[Load]:
    """Returns a function that saves a program in a new file, and imports it."""
    names = []

    def load(text: str, *edits: dict[str, str]) -> ModuleType:
        names.append(name := f"release_{next(_numbers)}")
        path = tmp_path / f"{name}.py"
        path.write_text(IMPORTS + edited(text, *edits))
        module = sys.modules[name] = ModuleType(name)
        module.__file__ = str(path)
        exec(compile(path.read_text(), path, "exec", dont_inherit=True), vars(module))
        return module

    yield load
    for name in names:
        del sys.modules[name]
