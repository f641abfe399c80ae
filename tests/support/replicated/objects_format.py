"""Helpers that the `test_objects_format.py` files share."""

from pathlib import Path
from types import ModuleType
from typing import Any

import msgspec
import pytest

from raftify_ffi import Replicated, command
from support.locations import ROOT
from support.running.doc_examples import blocks
from support.running.source_modules import module_of

GUIDE = ROOT / "docs" / "guides" / "deterministic-classes.md"


@pytest.fixture
def accounts(tmp_path: Path) -> ModuleType:
    """The first program of the guide to deterministic classes."""
    (program,) = [block.text for block in blocks(GUIDE) if block.directive == "save accounts.py"]
    return module_of(tmp_path / "accounts.py", program)


class Count(Replicated):
    value: int

    def __init__(self) -> None:
        self.value = 0

    @command
    def add(self) -> int:
        self.value += 1
        return self.value


def rows(*values: Any) -> bytes:
    encoded = [msgspec.msgpack.encode(value) for value in values]
    return b"".join(b"\xc6" + len(one).to_bytes(4, "big") + one for one in encoded)
