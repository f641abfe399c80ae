"""Generates two versions of a class. The second adds `extra` in every place and every kind of record that allows it."""

import functools
import itertools
import sys
import textwrap
import types
from typing import Any

_FIELD = "extra: Annotated[int, Since(2)] = 0"
#: For each kind of record: its class statement, the declaration of the new field, and how a method reads that.
RECORDS = {
    "Data": ("@dataclass\nclass Data", _FIELD, "item.extra"),
    "Struct": ("class Struct(msgspec.Struct)", _FIELD, "item.extra"),
    "Row": ("class Row(NamedTuple)", _FIELD, "item.extra"),
    "Keys": ("class Keys(TypedDict)", "extra: NotRequired[Annotated[int, Since(2)]]", "item.get('extra', 0)"),
}
#: The value that `fill` stores in each new field.
EXTRA = 7

_HEADER = """
from dataclasses import dataclass
from typing import Annotated, NamedTuple
import msgspec
from typing import NotRequired, TypedDict
from raftify_ffi import Replicated, Since, command, query
"""


def _members(is_new: bool) -> list[str]:
    """Returns the body that the root class and its part share. Each method exists as a command and as a query."""

    def new(text: str, old: str = "") -> str:
        return text if is_new else old

    lines = [new(_FIELD), *(f"{kind.lower()}: list[{kind}]" for kind in RECORDS), "@command", "def fill(self) -> None:"]
    lines += [f"    self.{kind.lower()} = [{kind}(size=1{new(f', extra={EXTRA}')})]" for kind in RECORDS]
    lines.append(new(f"    self.extra = {EXTRA}"))
    methods = {
        "state": f"(self) -> int: return {new('self.extra', '0')}",
        "argument": f"(self{new(f', {_FIELD}')}) -> int: return {new('extra', '0')}",
    }
    for kind, (_, _, read) in RECORDS.items():
        stored = f"self.{kind.lower()}[0]"
        methods |= {
            f"argument_{kind}": f"(self, item: {kind}) -> int: return {new(read, '0')}",
            f"result_{kind}": f"(self) -> {kind}: return {stored}",
            f"nested_{kind}": f"(self) -> list[{kind}Box | None]: return [{kind}Box({{'a': {stored}}}), None]",
            f"echo_{kind}": f"(self, item: {kind}) -> {kind}: return item",
        }
    for (name, text), decorator in itertools.product(methods.items(), ("command", "query")):
        lines += [f"@{decorator}", f"def {name}_{decorator}{text}"]
    return lines


@functools.cache
def release(version: int) -> Any:
    """Returns the module of one version, with the classes `Shop` and `Shelf` and the records."""
    lines = [_HEADER]
    for kind, (statement, field, _) in RECORDS.items():
        lines += [f"{statement}:", "    size: int", f"    {field}" * (version > 1)]
        lines += ["@dataclass", f"class {kind}Box:", f"    items: dict[str, {kind}]"]
    body = textwrap.indent("\n".join(_members(version > 1)), "    ")
    empty = "; ".join(f"self.{kind.lower()} = []" for kind in RECORDS)
    lines += ["class Shelf(Replicated):", body, f"    def __init__(self): {empty}"]
    lines += [f"class Shop(Replicated, version={version}):", "    shelves: dict[str, Shelf]", body]
    lines += [f"    def __init__(self): {empty}; self.shelves = {{}}"]
    module = sys.modules[f"evolving_shop_{version}"] = types.ModuleType(f"evolving_shop_{version}")
    exec(compile("\n".join(lines), module.__name__, "exec", dont_inherit=True), vars(module))
    return module
