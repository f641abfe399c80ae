"""A process loads and inspects only what it uses, and behaves as if it had loaded everything."""

import asyncio
import json
import sys
import textwrap
import threading
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from pathlib import Path
from typing import Annotated

import pytest

from raftify_ffi import Replicated, command, kit
from raftify_ffi._classes.definition.replicated import interface_of, layout_of, signature_of
from raftify_ffi.cli import _app
from support.running.processes import run_command

#: What a client never needs, by module or package.
NODE_MODULES = {
    "http.server",
    "raftify_ffi._apply.applier",
    "raftify_ffi._apply.query_threads",
    "raftify_ffi._checks",
    "raftify_ffi._classes.size",
    "raftify_ffi._classes.snapshot",
    "raftify_ffi._deterministic",
    "raftify_ffi._machine",
    "raftify_ffi._migrations",
    "raftify_ffi._model.config",
    "raftify_ffi._model.events",
    "raftify_ffi._monitor",
    "raftify_ffi._node",
    "raftify_ffi.compat",
    "raftify_ffi.testing",
}
#: What only the node of a `Replicated` class needs.
CLASS_MODULES = {"raftify_ffi._checks", "raftify_ffi._node.classes", "raftify_ffi._machine"}
OPTIONAL_MODULES = {"cryptography", "pydantic", "raftify_ffi._sql", "rich", "sqlite3"}


def output_of(program: str, directory: Path) -> str:
    done = run_command([sys.executable, "-c", textwrap.dedent(program)], directory)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def loaded_by(program: str, directory: Path) -> tuple[set[str], set[str]]:
    """Runs a program, and returns the modules that it loaded and the methods of replicated classes that it inspected."""
    report = """
import json, sys
modules = {name: module for name, module in sys.modules.items() if getattr(module, "__file__", None)}
classes = [one for module in modules.values() for one in vars(module).values() if isinstance(one, type)]
members = [one for cls in classes if "__raftify__" in vars(cls) for one in vars(cls).values()]
print(json.dumps([list(modules), [one.signature.where for one in members if getattr(one, "signature", None)]]))
"""
    modules, methods = json.loads(output_of(program + report, directory).splitlines()[-1])
    return set(modules), set(methods)


def cli(*words: str) -> str:
    return f"from raftify_ffi.cli import run; assert run({words!r}) == 0"


def command_modules(modules: set[str]) -> set[str]:
    return {name for group in _app._COMMAND_MODULES.values() for name in group if f"raftify_ffi.cli.{name}" in modules}


async def test_a_command_loads_only_what_it_uses(raft_cluster, tmp_path):
    cluster = await raft_cluster(kit.SharedState, nodes=1)
    (addr,) = cluster.addrs.values()
    await cluster[1].raft.wait_for(ready=True, timeout=60)

    for words in (("set", addr, "config", "colour", "blue"), ("get", addr, "config", "colour")):
        modules, methods = await asyncio.to_thread(loaded_by, cli(*words), tmp_path)
        assert modules & (NODE_MODULES | OPTIONAL_MODULES) == set()
        assert command_modules(modules) == {"_dicts", "_calls"}
        assert [name.partition(".")[0] for name in methods] == ["Dicts"]

    modules, methods = await asyncio.to_thread(loaded_by, cli("health", addr), tmp_path)
    assert modules & {*NODE_MODULES, *OPTIONAL_MODULES, "raftify_ffi.kit"} == set()
    assert (command_modules(modules), methods) == ({"_health"}, set())


def test_importing_the_clients_loads_no_node_and_inspects_no_class(tmp_path):
    program = "from raftify_ffi import connect_blocking; from raftify_ffi.kit import SharedState, connect_blocking, on"
    modules, methods = loaded_by(program, tmp_path)
    assert (modules & {*NODE_MODULES, *OPTIONAL_MODULES, "click"}, methods) == (set(), set())
    assert "raftify_ffi._values.old_data.patterns" not in modules


BYTE_STORE = """
class Echo:
    def apply(self, command): return command
    def snapshot(self): return b""
    def restore(self, data): pass

store = Echo()
"""
SQL_STORE = "from raftify_ffi.kit import SqliteStore; store = SqliteStore('app.db')"
CLASS_STORE = """
from raftify_ffi import Replicated

class Counter(Replicated):
    total: int = 0

store = Counter()
"""


@pytest.mark.parametrize(
    ("store", "expected"),
    [(BYTE_STORE, set()), (SQL_STORE, set()), (CLASS_STORE, CLASS_MODULES)],
    ids=["bytes", "sql", "class"],
)
def test_only_the_node_of_a_class_loads_the_machine_and_the_checks(store, expected, tmp_path):
    program = f"""{store}
from raftify_ffi import Config, Raft, run  # `run` imports the monitoring port and the archiver

with Raft.build_blocking(1, "127.0.0.1:0", store, config=Config(log_dir="data", request_timeout=120)) as raft:
    raft.wait_for(ready=True)
    raft.stale_read(type)
    raft.snapshot()
"""
    modules, _ = loaded_by(program, tmp_path)
    assert modules & CLASS_MODULES == expected
    assert "raftify_ffi._datastore" not in modules


DATASTORES = """
from dataclasses import dataclass
from typing import Annotated
from raftify_ffi import Config, Datastore, Index, Raft, Table, Timed, command, query
from raftify_ffi._classes.admin_calls import ListFields
from raftify_ffi._formats import ADMIN_PREFIX
from msgspec import msgpack

@dataclass
class Note:
    text: str

class Desk(Datastore, Timed):
    notes: Annotated[Table[int, Note], Index("text")]

    @command
    def add(self, text: str) -> None:
        self.notes[len(self.notes)] = Note(text)
        self.alarms.set("tidy", 3600)

    @query
    def count(self) -> int:
        return len(self.notes)

    def on_alarm(self, name: str) -> None:
        pass

class NextDesk(Desk, name="Desk", version=2, before=Desk):
    migrated: int = 0

    def upgrade(self, old: Desk) -> None:
        self.migrated = len(old.notes)

def start(store):
    return Raft.build_blocking(1, "127.0.0.1:0", store, config=Config(log_dir="data", request_timeout=120))

for run in (1, 2):
    with start(Desk()) as raft:
        raft.call(Desk.add, "before the snapshot")
        raft.snapshot()
        raft.call(Desk.add, "after it")
        assert raft.call(Desk.count) == 2 * run
        raft.verify()
        assert msgpack.decode(raft.query(ADMIN_PREFIX + msgpack.encode(ListFields())))["kind"] == "datastore"
"""
MIGRATION = """
with start(NextDesk()) as raft:
    raft.set_version(2)
    assert raft.read(lambda desk: desk.migrated) == 4
"""


def test_an_object_can_be_freed_after_the_interpreter_has_closed_the_library(tmp_path):
    program = """
        from raftify_ffi._ffi.library import ffi, lib
        config = ffi.gc(lib.raftify_config_new(), lib.raftify_config_free)
        ffi.dlclose(lib)
        del config
        print("freed")
    """
    assert output_of(program, tmp_path).strip() == "freed"


@pytest.mark.parametrize("migration", ["", MIGRATION], ids=["restart", "migration"])
def test_the_node_of_a_datastore_loads_nothing_of_deterministic_classes(migration, tmp_path):
    modules, _ = loaded_by(DATASTORES + migration, tmp_path)
    assert "raftify_ffi._datastore.machine" in modules
    assert modules & {"raftify_ffi._deterministic", "raftify_ffi._conversion"} == set()
    for checks in ("releases", "mistakes.calls"):  # only `upgrade` runs on every node
        assert (f"raftify_ffi._checks.{checks}" in modules) == bool(migration)


def test_a_deterministic_class_has_its_checks_and_its_older_codec_before_the_first_entry(tmp_path):
    program = """
        from raftify_ffi import Config, Raft, kit
        from raftify_ffi.testing._ports import free_ports

        peers = {number: f"127.0.0.1:{port}" for number, port in enumerate(free_ports(2), start=1)}
        with Raft.build_blocking(1, peers[1], kit.SharedState(), config=Config(log_dir="data"), peers=peers):
            pass
    """
    modules, _ = loaded_by(textwrap.dedent(program), tmp_path)
    assert "raftify_ffi._checks.mistakes.calls" in modules
    assert "raftify_ffi._classes.definition.old_data.matched_arguments" in modules


def test_the_index_of_commands_matches_their_modules():
    indexed = {name: names for group in _app._COMMAND_MODULES.values() for name, names in group.items()}
    files = Path(_app.__file__).parent.glob("*.py")
    modules = {
        file.stem: import_module(f"raftify_ffi.cli.{file.stem}") for file in files if not file.stem.endswith("__")
    }
    declared = {name: module.COMMANDS for name, module in modules.items() if hasattr(module, "COMMANDS")}
    assert indexed == {name: tuple(one.name for one in commands) for name, commands in declared.items()}


@pytest.mark.parametrize("package", ["raftify_ffi", "raftify_ffi.kit"])
def test_a_star_import_and_help_show_every_name_before_its_first_use(package, tmp_path):
    program = f"""
        import pydoc, types
        import {package} as package

        text = pydoc.plain(pydoc.render_doc(package))
        from {package} import *

        assert [name for name in package.__all__ if name not in text] == []
        assert [name for name in package.__all__ if isinstance(globals()[name], types.LazyImportType)] == []
    """
    output_of(program, tmp_path)


def test_names_are_listed_before_their_first_use_which_any_threads_may_make(tmp_path):
    program = """
        import sys
        from concurrent.futures import ThreadPoolExecutor
        import raftify_ffi

        names = [(package, name) for package in (raftify_ffi, raftify_ffi.kit) for name in package.__all__]
        names += [(raftify_ffi, "cli"), (raftify_ffi, "compat")]
        assert all(name in dir(package) for package, name in names)
        sys.setswitchinterval(1e-4)
        with ThreadPoolExecutor(32) as threads:
            list(threads.map(getattr, *zip(*names)))
    """
    output_of(program, tmp_path)


async def test_exit_and_fork_handlers_of_an_application_can_use_clients(raft_cluster, tmp_path):
    cluster = await raft_cluster(kit.SharedState, nodes=1)
    program = f"""
        import atexit, os, warnings
        from raftify_ffi import kit

        def reconnect():
            global shared
            shared = kit.connect_blocking({cluster.addrs[1]!r}).within(30)
            shared.counter("calls").add(1)

        atexit.register(lambda: print(shared.counter("calls").add(1)))
        os.register_at_fork(after_in_child=reconnect)
        reconnect()
        warnings.simplefilter("ignore", DeprecationWarning)  # about forking with threads
        if os.fork() == 0:
            shared.counter("calls").add(1)
            os._exit(0)
        os.wait()
    """
    assert await asyncio.to_thread(output_of, program, tmp_path) == "4\n"


def test_the_kit_s_parts_reject_undeclared_attributes_before_shared_state_is_used(tmp_path):
    parts = sorted(part.cls.__name__ for part in layout_of(kit.SharedState).parts.values())
    program = f"""
        from raftify_ffi import kit

        for name in {parts}:
            try:
                getattr(kit, name)().undeclared = 1
            except AttributeError:
                print(name)
    """
    assert output_of(program, tmp_path).split() == parts


def test_threads_that_inspect_a_class_together_get_one_result():
    barrier = None

    def meet():
        if barrier is None:
            raise NameError("like a forward reference, this defers the inspection")
        barrier.wait(timeout=30)

    class Late(Replicated):
        value: Annotated[int, meet()]

        @command
        def add(self, amount: int) -> None: ...

    barrier = threading.Barrier(2)
    with ThreadPoolExecutor(2) as threads:
        first, second = threads.map(interface_of, [Late, Late])
    assert first is second
    assert first.commands["add"] is signature_of(Late.add)


def test_a_class_without_models_never_imports_pydantic(tmp_path):
    program = """
from dataclasses import dataclass
from raftify_ffi import Config, Raft, Replicated, command

@dataclass
class Line:
    item: str

class Shop(Replicated):
    last: Line | None = None

    @command
    def put(self, line: Line) -> None:
        self.last = line

with Raft.build_blocking(1, "127.0.0.1:0", Shop(), config=Config(log_dir="data", request_timeout=120)) as raft:
    raft.call(Shop.put, Line("tea"))
"""
    modules, _ = loaded_by(program, tmp_path)
    assert not {name for name in modules if name.startswith("pydantic")}
