"""Python can run a module whose syntax tree is too deep for `compile`, such as a generated one."""

import importlib.util
import sys

from support.harness import free_addrs, one_node

SOURCE = """
from typing import Annotated

from raftify_ffi import Replicated, Since, command, on_activation, query

ONE = 1
STEP = TERMS

class OldCounter(Replicated, name="Counter"):
    value: int = 0

    @command
    def add(self) -> int:
        self.value += STEP
        return self.value

class Counter(OldCounter, name="Counter", version=2):
    copy: Annotated[int, Since(2)] = 0

    @on_activation(2)
    def fill(self) -> None:
        self.copy = self.value

    @query
    def copied(self) -> int:
        return self.copy
"""
STEP = 1500


async def test_a_class_in_such_a_module_starts_and_gets_a_new_version(tmp_path, monkeypatch):
    (tmp_path / "nested.py").write_text(SOURCE.replace("TERMS", " + ".join(["ONE"] * STEP)))
    spec = importlib.util.spec_from_file_location("nested", tmp_path / "nested.py")
    module = importlib.util.module_from_spec(spec)
    monkeypatch.setitem(sys.modules, "nested", module)
    spec.loader.exec_module(module)
    (addr,) = free_addrs(1)

    async with one_node(tmp_path / "logs", module.OldCounter(), addr=addr) as raft:
        assert await raft.call(module.OldCounter.add) == STEP

    async with one_node(tmp_path / "logs", module.Counter(), addr=addr) as raft:
        await raft.set_version(2)
        assert await raft.call(module.Counter.copied) == STEP
