"""The first runs of a command are observed, and a call of the clock or of a source of randomness gets a warning."""

import gc
import io
import pdb
import sys
import threading
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Timed, kit
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._formats import prefix_for
from support.replicated.checked_replica import CheckedReplica
from support.replicated.releases import Load
from support.replicated.releases import load as load

DESK = """
import copy, functools, gc, logging, os, random, secrets, sys, tempfile, time, uuid
from time import time as clock
lazy import time as lazy_time
lazy from random import randint
log = logging.getLogger("desk")
GENERATOR = random.Random(1)
def stamp():
    return time.time() #stamp
def is_observed():
    return "raftify_ffi" in map(sys.monitoring.get_tool, range(6))
class Stamped:
    def __str__(self):
        return str(time.time())
    def __hash__(self):
        return hash("stamped")
@dataclass
class Ticket:
    id: UUID = field(default_factory=uuid4) #id
    at: float = field(default_factory=time.time) #at
class Note(msgspec.Struct):
    id: UUID = msgspec.field(default_factory=uuid4) #note
class Desk(Replicated):
    @command
    def run(self, number: int) -> bool:
        BODY
        return is_observed()
"""
IGNORE = "# raftify: ignore[call]"
MONITORING = sys.monitoring


@pytest.fixture(autouse=True)
def _hashes_are_salted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)


def desk(load: Load, body: str, *edits: dict[str, str]) -> CheckedReplica:
    return CheckedReplica(load(DESK, {"BODY": body.replace("\n", "\n        ")}, *edits).Desk)


def module_of(replica: CheckedReplica) -> Any:
    return sys.modules[type(replica.state).__module__]


def run(replica: CheckedReplica, number: int = 0) -> bool:
    """Returns whether the run was observed."""
    return bool(replica.call(type(replica.state).run, number))


def warnings_of(replica: CheckedReplica) -> list[str]:
    for _ in range(2):
        run(replica)
    return replica.warnings()


def place_of(module: Any, text: str) -> str:
    lines = Path(module.__file__).read_text().splitlines()
    number = max(number for number, line in enumerate(lines, 1) if text in line)
    return f"{module.__file__}:{number}"


@contextmanager
def tool(tool_id: int) -> Iterator[int]:
    MONITORING.use_tool_id(tool_id, "another tool")
    try:
        yield tool_id
    finally:
        MONITORING.free_tool_id(tool_id)


# ---- what is found ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("body", "name", "advice"),
    [
        ("time.time()", "time.time", "Use self.raft.now"),
        ("clock()", "time.time", "Use self.raft.now"),
        ("lazy_time.monotonic_ns()", "time.monotonic_ns", "Use self.raft.now"),
        ("getattr(time, 'perf_counter')(*())", "time.perf_counter", "Use self.raft.now"),
        ("time.gmtime()", "time.gmtime", "Use self.raft.now"),
        ("time.strftime('%Y')", "time.strftime", "Use self.raft.now"),
        ("datetime.now(tz=ZoneInfo('UTC'))", "datetime.now", "datetime.fromtimestamp(self.raft.now"),
        ("functools.partial(datetime.now, None)()", "datetime.now", "datetime.fromtimestamp(self.raft.now"),
        ("datetime.today()", "datetime.today", "datetime.fromtimestamp(self.raft.now"),
        ("date.today()", "date.today", "datetime.fromtimestamp(self.raft.now"),
        ("random.random()", "random.random", "Use self.raft.random"),
        ("randint(1, 6)", "random.randint", "Use self.raft.random"),
        ("random.choices('ab')", "random.choices", "Use self.raft.random"),
        ("random.Random().random()", "random.random", "Use self.raft.random"),
        ("random.seed(); random.gauss()", "random.gauss", "Use self.raft.random"),
        ("GENERATOR.randrange(6)", "random.randrange", "Use self.raft.random"),
        ("sorted('ab', key=lambda _: random.random())", "random.random", "Use self.raft.random"),
        *((f"uuid.uuid{kind}()", f"uuid.uuid{kind}", "self.raft.random.uuid4()") for kind in (4, 7, 8)),
        ("uuid.uuid1(node=1)", "uuid.uuid1", "self.raft.random.uuid4()"),
        ("Note()", "uuid.uuid4", "self.raft.random.uuid4()"),
        ("Ticket(at=0)", "uuid.uuid4", "self.raft.random.uuid4()"),
        ("Ticket(UUID(int=1))", "time.time", "Use self.raft.now"),
        ("secrets.token_hex()", "secrets.token_hex", "pass it as an argument"),
        ("random.SystemRandom().random()", "random.random", "pass it as an argument"),
        ("os.urandom(4)", "os.urandom", "pass it as an argument"),
        ("tempfile.mktemp()", "tempfile.mktemp", "Use self.raft.random"),
        ("hash('text')", "hash", "zlib"),
    ],
)
def test_a_call_gets_one_warning_that_names_its_line(load: Load, body: str, name: str, advice: str) -> None:
    replica = desk(load, body)
    (warning,) = warnings_of(replica)
    assert warning.startswith(f"{place_of(module_of(replica), body)}: Desk.run calls {name}()")
    assert advice in warning
    assert f"`{IGNORE}`" in warning


@pytest.mark.parametrize(
    "body",
    [
        "self.raft.now, self.raft.random.uuid4(), self.raft.random.choice('ab'), self.raft.random.random()",
        "uuid.uuid5(uuid.NAMESPACE_DNS, 'a'), secrets.compare_digest('a', 'a')",
        "time.strftime('%Y', time.gmtime(self.raft.now)), datetime.fromtimestamp(self.raft.now).strftime('%Y')",
        "random.Random(self.raft.index).choice('ab')",
        "generator = random.Random()\ngenerator.seed(number)\ngenerator.random()",
        "GENERATOR.seed(number)\nGENERATOR.random()",
        "copy.copy(GENERATOR).random()",
        "generators = [random.Random(seed) for seed in range(300)]\ngenerators[-1].random()",
        "Ticket(UUID(int=1), 0)",
        "hash(number), {Stamped()}, {Enum('Colour', 'RED').RED}",
        "log.warning('at %s', Stamped())",
        f"time.time()  {IGNORE}",
        "time.time()  # raftify: ignore",
        f"datetime.now(\n    None,\n)  {IGNORE}",
        f"stamp()  {IGNORE}",
        f"Note()  {IGNORE}",
    ],
)
def test_a_deterministic_or_silenced_command_gets_no_warning(load: Load, body: str) -> None:
    assert warnings_of(desk(load, body)) == []


@pytest.mark.parametrize(
    ("body", "name"),
    [
        ("numpy.random.rand()", "numpy.random.rand"),
        ("numpy.random.randint(*(1, 6))", "numpy.random.randint"),
        ("numpy.random.default_rng().random()", "numpy.random.default_rng"),
        ("numpy.random.default_rng(seed=number).random()", None),
        ("numpy.random.RandomState(number).rand()", None),
        ("numpy.random.seed(number); numpy.random.rand()", None),
    ],
)
def test_numpy_gets_a_warning_unless_the_command_seeds_it(load: Load, body: str, name: str | None) -> None:
    found = warnings_of(desk(load, body, {"lazy import time": "lazy import numpy\nlazy import time"}))
    assert [f"calls {name}()" in text for text in found] == ([True] if name else [])


def test_a_helper_in_another_module_is_named_and_silenced_at_its_own_line(load: Load) -> None:
    for comment, count in (("# raftify: ignore[row]", 1), (IGNORE, 0)):
        helpers = load(f"def new_id():\n    return uuid4()  {comment}")
        found = warnings_of(desk(load, f"sys.modules['{helpers.__name__}'].new_id()"))
        assert [text.partition(": ")[0] for text in found] == [place_of(helpers, "return")] * count


@pytest.mark.parametrize(
    ("body", "field", "count"),
    [("Ticket(at=0)", "#id", 0), ("Ticket(UUID(int=1))", "#at", 0), ("Note()", "#note", 0), ("Ticket()", "#id", 1)],
)
def test_a_comment_on_a_field_silences_only_its_default_factory(load: Load, body: str, field: str, count: int) -> None:
    assert len(warnings_of(desk(load, body, {field: IGNORE}))) == count


def test_a_hash_gets_no_warning_if_the_process_has_a_fixed_seed(load: Load, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONHASHSEED", "7")
    assert warnings_of(desk(load, "hash('text')")) == []


def test_an_import_and_a_callback_of_the_collector_are_not_the_commands_calls(
    load: Load, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "imported_by_a_command.py").write_text("import time\nSTART = time.time()")
    monkeypatch.syspath_prepend(tmp_path)
    replica = desk(load, "import imported_by_a_command\ngc.collect(0)", {"stamp():": "stamp(*_):"})

    gc.callbacks.append(module_of(replica).stamp)
    try:
        assert warnings_of(replica) == []
    finally:
        gc.callbacks.remove(module_of(replica).stamp)


def test_the_calls_of_other_threads_are_not_the_commands(load: Load) -> None:
    replica = desk(load, "RUN_ELSEWHERE(stamp)\nif number:\n    stamp()")

    def run_elsewhere(function: Any) -> None:
        thread = threading.Thread(target=lambda: [function() for _ in range(1000)])
        thread.start()
        thread.join()

    module_of(replica).RUN_ELSEWHERE = run_elsewhere
    assert warnings_of(replica) == []
    run(replica, 1)
    assert len(replica.warnings()) == 1


async def test_an_activation_method_and_the_constructor_of_a_part_are_observed(load: Load) -> None:
    program = """
class Room(Replicated):
    size: int = 0
    def __init__(self):
        uuid4()
class House(Replicated, version=1):
    rooms: dict[str, Room]
    def __init__(self):
        self.rooms = {}
    @command
    def build(self) -> None:
        self.rooms["hall"] = Room()
"""
    hook = "    @on_activation(2)\n    def fill(self) -> None:\n        date.today()"
    replica = CheckedReplica(load(program).House, format=9)
    cls = load(program + hook, {"version=1": "version=2"}).House
    await replica.restart(cls)
    await replica.upgrade(2)
    replica.call(cls.build)

    fill, build = replica.warnings()
    assert "House.fill calls date.today()" in fill
    assert "House.build calls uuid.uuid4()" in build


@pytest.mark.parametrize("base", ["Replicated", "Datastore"])
async def test_a_migration_is_observed(load: Load, base: str) -> None:
    program = f"""
from raftify_ffi import Datastore
class Old({base}, name="House"):
    size: int = 0
class House({base}, version=2, before=Old):
    size: int = 0
    def upgrade(self, old):
        self.size = uuid4().version
"""
    module = load(program)
    replica = CheckedReplica(module.Old, format=9)
    await replica.restart(module.House)
    await replica.upgrade(2)

    (warning,) = replica.warnings()
    assert "House.upgrade calls uuid.uuid4()" in warning
    assert "Datastore" not in warning


@pytest.mark.parametrize("atomic", [False, True])
def test_an_alarm_handler_is_observed_however_many_time_reports_precede_it(load: Load, atomic: bool) -> None:
    program = f"""
class Bell(Timed, atomic={atomic}):
    @command
    def wind(self) -> None:
        self.alarms.set("ring", 200.0)
    def on_alarm(self, name):
        uuid4()
"""
    cls = load(program).Bell
    replica = CheckedReplica(cls, format=9)
    replica.call(cls.wind)
    for seconds in range(202):
        replica.apply(time_report(replica, seconds))

    (warning,) = replica.warnings()
    assert "Bell.on_alarm calls uuid.uuid4()" in warning


def time_report(replica: CheckedReplica, seconds: float) -> bytes:
    method: Any = Timed.pass_time
    call = replica.machine.interface.beginning(method.name) + signature_of(method).write((1, seconds, 2), {})
    return prefix_for(method.formats, replica.format) + call


# ---- the outcome -----------------------------------------------------------------------------------------------------


def test_a_command_that_raises_gets_its_warning_and_keeps_its_exception(load: Load) -> None:
    replica = desk(load, "{}[time.time()]")
    with pytest.raises(KeyError):
        run(replica)
    assert len(replica.warnings()) == 1
    assert not module_of(replica).is_observed()


def test_a_warning_never_fails_the_command(load: Load, monkeypatch: pytest.MonkeyPatch) -> None:
    replica = desk(load, "time.time()")
    with warnings.catch_warnings(action="error"):
        assert run(replica)
    assert len(replica.warnings()) == 1

    monkeypatch.setattr("linecache.getlines", None)
    assert run(replica)


def test_an_endless_recursion_gets_equally_deep_whether_or_not_it_is_observed(load: Load) -> None:
    body = "def deeper(depth):\n    DEPTHS[number] = abs(depth)\n    deeper(depth + 1)\ndeeper(0)"
    replica = desk(load, body, {"GENERATOR =": "DEPTHS = {}\nGENERATOR ="})
    for number in range(101):
        with pytest.raises(RecursionError):
            run(replica, number)
    assert len(set(module_of(replica).DEPTHS.values())) == 1


# ---- the cost --------------------------------------------------------------------------------------------------------


def test_only_the_first_runs_are_observed(load: Load) -> None:
    replica = desk(load, "if number:\n    time.time()")
    assert [run(replica) for _ in range(101)] == [True] * 100 + [False]

    run(replica, 1)
    assert replica.warnings() == []


def test_the_commands_of_the_kit_are_not_observed(load: Load, monkeypatch: pytest.MonkeyPatch) -> None:
    claims = []
    monkeypatch.setattr(MONITORING, "register_callback", lambda *arguments: claims.append(arguments))
    replica = desk(load, "pass", {"Desk(Replicated)": "Desk(kit.Counters)"})

    replica.call(kit.Counters.add, "visits", 1)
    assert not claims
    run(replica)
    assert claims


def test_a_long_loop_is_not_observed_to_its_end_but_the_calls_after_it_are(load: Load) -> None:
    replica = desk(load, "for function in [int] * 1_100_000 + [time.time]:\n    function()\nuuid4()")
    assert run(replica)
    assert run(replica)  # the loop has not used up the command's calls

    (warning,) = replica.warnings()
    assert "uuid4" in warning


def test_a_call_site_that_was_busy_is_observed_again_in_the_next_run(load: Load) -> None:
    replica = desk(load, "for function in [time.time] if number else [int] * 200:\n    function()")
    run(replica)
    run(replica, 1)
    assert len(replica.warnings()) == 1


def test_a_busy_thread_ends_the_observation(load: Load) -> None:
    body = "thread = THREAD(target=lambda: [int() for _ in range(1_000_000)])\nif number:\n    thread.start()\n    thread.join()"
    replica = desk(load, body)
    module_of(replica).THREAD = threading.Thread
    assert run(replica, 1)
    assert not run(replica)


def test_a_busy_thread_does_not_hide_the_later_calls_of_the_run(load: Load, monkeypatch: pytest.MonkeyPatch) -> None:
    """A node keeps serving while it rehearses a migration."""
    monkeypatch.setattr("raftify_ffi._checks.mistakes.calls._MAX_OBSERVED_CALLS", 1000)
    busy = "thread = THREAD(target=lambda: [random.Random(1) for _ in range(1000)])\nthread.start()\nthread.join()"
    replica = desk(load, f"{busy}\nrandom.Random(2).random()\ntime.time()")
    module_of(replica).THREAD = threading.Thread
    run(replica)

    (warning,) = replica.warnings()
    assert "time.time" in warning


# ---- other tools -----------------------------------------------------------------------------------------------------


def test_a_command_runs_unobserved_without_a_free_tool_id(load: Load) -> None:
    replica = desk(load, "time.time()")
    with tool(4):
        with tool(3):
            assert not run(replica)
            assert replica.warnings() == []
        assert run(replica)
        assert MONITORING.get_tool(4) == "another tool"
    assert len(replica.warnings()) == 1


@pytest.mark.parametrize("answer", [None, MONITORING.DISABLE], ids=["continues", "disables"])
def test_another_tool_gets_the_same_events(load: Load, answer: object) -> None:
    def events_of(replica: CheckedReplica) -> list[tuple[str, int]]:
        file, events = module_of(replica).__file__, []

        def record(code: Any, place: int, *_: object) -> object:
            if code.co_filename == file:
                events.append((code.co_name, place))
            return answer

        with tool(MONITORING.PROFILER_ID) as tool_id:
            for event in (MONITORING.events.CALL, MONITORING.events.LINE):
                MONITORING.register_callback(tool_id, event, record)
            MONITORING.set_events(tool_id, MONITORING.events.CALL | MONITORING.events.LINE)
            for _ in range(3):
                run(replica)
        return events

    body = "for _ in range(200):\n    abs(1)\nstamp()"
    observed, unobserved = desk(load, body), desk(load, body)
    with tool(3), tool(4):
        expected = events_of(unobserved)

    assert events_of(observed) == expected != []
    assert len(observed.warnings()) == 1


def test_pdb_steps_through_an_observed_command(load: Load) -> None:
    body = "DEBUGGER.set_trace()\nfirst = number + 1\nstamp()\nsecond = first + 1"
    replica = desk(load, body)
    output = io.StringIO()
    commands = io.StringIO("next\nnext\nnext\np first * 111, __import__('time').time() > 0\ncontinue\n")
    module_of(replica).DEBUGGER = pdb.Pdb(
        stdin=commands, stdout=output, nosigint=True, readrc=False, backend="monitoring"
    )

    assert run(replica, 6)
    assert "(777, True)" in output.getvalue()
    (warning,) = replica.warnings()
    assert warning.startswith(place_of(module_of(replica), "#stamp"))
