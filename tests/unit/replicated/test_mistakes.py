"""A class's mistakes get a warning, and correct classes get none."""

import ast
import random
import re
import sys
import textwrap
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Refused, Replicated, kit
from raftify_ffi._checks.mistakes.calls import find_calls
from raftify_ffi._checks.mistakes.object_walk import objects_in_state
from raftify_ffi._checks.mistakes.query_writes import find_query_writes
from raftify_ffi._replicated.definition.replicated import versions_of
from support.harness import one_node
from support.replicated.checked_replica import CheckedReplica
from support.replicated.releases import Load
from support.replicated.releases import load as load
from support.replicated.replica import Replica
from support.running.doc_examples import ROOT, blocks

DESK = """
import functools, itertools, logging, math, os, random, secrets, time, uuid
from time import time as clock
log = logging.getLogger("desk")
GENERATOR = random.Random(1)
IDS, last = itertools.count(), 0
def next_id():
    global last
    last += 1
    return last
@dataclass
class Order:
    id: int = field(default_factory=lambda: next(IDS))
    count = 0
def stamp():
    return time.time()
def countdown(n):
    return countdown(n - 1) if n else 0
def timed(function):
    @functools.wraps(function)
    def wrapper(*args):
        start = time.perf_counter()
        try:
            return function(*args)
        finally:
            elapsed = time.perf_counter() - start
            if elapsed > 1:
                log.warning("took %s", elapsed)
    return wrapper
@dataclass
class Ticket:
    subject: str = ""
    id: UUID = field(default_factory=uuid4) #id
    def update(self):
        self.subject = str(time.time_ns())
    def touch(self):
        self.subject = str(time.monotonic())
    @property
    def is_old(self):
        return date.today().year > 2000
class Note(msgspec.Struct):
    at: float = msgspec.field(default_factory=lambda: stamp())
class Base(Replicated):
    def _inherited(self):
        return os.urandom(4)
class Desk(Base, version=2):
    tickets: dict[str, Ticket]
    value: str
    def __init__(self):
        self.tickets, self.value = {}, str(uuid4())
    def _inherited(self):
        return super()._inherited()
    def _find(self, key):
        return self.tickets[key]
    def _keep(self, value):
        self.value = str(value)
    @timed
    def _decorated(self):
        return self._inherited()
    @timed
    def _harmless(self):
        return 1
    @query
    def now(self) -> float:
        return time.time()
    @command
    def run(self, key: str) -> None:
        BODY
    #more
"""


def calls_in(cls: type[Any]) -> list[str]:
    versions = versions_of(cls)
    newest = versions[max(versions)]
    return list(dict.fromkeys(finding.text for finding in find_calls(newest) + find_query_writes(newest)))


def desk(load: Load, body: str, *edits: dict[str, str]) -> Any:
    return load(DESK, {"BODY": body.replace("\n", "\n        ")}, *edits).Desk


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("self._keep(uuid.uuid4())", "calls uuid.uuid4()"),
        ("self._keep(clock())", "Use self.raft.now"),
        ("self._keep(stamp())", "calls time.time()"),
        ("self._keep(stamp())", "Do that in the command, and pass the value"),
        ("self._keep(clock())", "Use self.raft.now instead. To deploy"),
        ("self._keep(datetime.now().isoformat())", "calls datetime.now()"),
        ("self._keep(time.strftime('%Y'))", "calls time.strftime()"),
        ("self._keep(random.choice(key))", "Use self.raft.random"),
        ("self._keep(random.random())", "calls random.random()"),
        ("self._keep(GENERATOR.randint(1, 6))", "calls random.randint()"),
        ("self._keep(random.Random().random())", "calls random.Random()"),
        ("random.seed()\nself._keep(random.random())", "calls random.random()"),
        ("self._keep(secrets.token_hex())", "pass it as an argument"),
        ("self._keep(self._inherited())", "calls os.urandom()"),
        ("self._keep(self._decorated())", "calls os.urandom()"),
        ("self._keep(self.now())", "calls time.time()"),
        ("from uuid import uuid1 as new\nself._keep(new())", "calls uuid.uuid1()"),
        ("now = time.time\nself._keep(now())", "calls time.time()"),
        ("self._keep(sorted(key, key=lambda _: random.random()))", "calls random.random()"),
        ("self.tickets[key] = Ticket(key)", "omits Ticket.id"),
        ("self._keep(Note())", "omits Note.at, whose default factory calls time.time()"),
        ("self.tickets[key].update()", "calls time.time_ns()"),
        ("for _, one in self.tickets.items():\n    one.update()", "calls time.time_ns()"),
        ("self._find(key).touch()", "calls time.monotonic()"),
        ("self._keep([one for one in self.tickets.values() if one.is_old])", "calls date.today()"),
        ("now = time.time()\nlog.info('%s', now)\nself._keep(now)", "calls time.time()"),
        ("kept = self._keep(time.time())\nlog.info('%s', kept)", "calls time.time()"),
        ("log.info(stamp())\nself._keep(stamp())", "calls time.time()"),
        ("self._keep(math.log(random.random()))", "calls random.random()"),
        ("if self.raft.version >= 2:\n    self._keep(uuid4())", "calls uuid.uuid4()"),
        ("self._keep(uuid4())  # raftify: ignore[row]", "calls uuid.uuid4()"),
        ("self._keep(next_id())", "uses the counter last, which is not part of the state"),
        ("self._keep(Order())", "omits Order.id, whose default factory uses the counter IDS"),
        ("Order.count += 1\nself._keep(Order.count)", "uses the counter Order.count"),
        ("self._keep(random.choices(key, k=4))", "[self.raft.random.choice(key) for _ in range(4)]"),
        ("self._keep(random.gauss(0, 1))", "self.raft.random has no gauss()"),
    ],
)
def test_a_reachable_call_gets_one_warning(load: Load, body: str, expected: str) -> None:
    (warning,) = calls_in(desk(load, body))
    assert expected in warning


@pytest.mark.parametrize(
    "body",
    [
        "self._keep((self.raft.now, self.raft.random.uuid4(), self.raft.random.choice(key)))",
        "self._keep(uuid.uuid5(uuid.NAMESPACE_DNS, key))",
        "self._keep(secrets.compare_digest(key, key))",
        "self._keep(time.strftime('%Y', time.gmtime(self.raft.now)))",
        "self._keep(datetime.fromtimestamp(self.raft.now))",
        "self._keep(random.Random(self.raft.index).random())",
        "generator = random.Random()\ngenerator.seed(key)\nself._keep(generator.random())",
        "random.seed(key)\nself._keep(random.random())",
        "GENERATOR.seed(key)\nself._keep(GENERATOR.random())",
        "log.info('at %s', time.time())\nprint(datetime.now())\nlogging.debug(stamp())",
        "start = time.time()\nself._keep(key)\nlog.debug(f'{time.time() - start}')",
        "self._keep(self._harmless() + countdown(3))",
        "self.tickets[key] = Ticket(key, self.raft.random.uuid4())",
        "self.tickets[key] = Ticket(id=UUID(key))",
        "self.tickets[key] = Ticket(**{'id': UUID(key)})",
        "self.tickets.update({})\nother = {}\nother.update({})",
        "time = self.raft.random\nself._keep(time.time())",
        "if self.raft.version < 2:\n    self._keep(uuid4())",
        "if self.raft.version >= 2:\n    return\nself._keep(uuid4())",
        "self._keep(uuid4())  # raftify: ignore[call]",
        "self._keep(uuid4())  # raftify: ignore",
        "global last\nlast += 1\nif last % 100 == 0:\n    log.info('%s calls', last)",
        "global last\nlast += 1\nself._keep(last)\nlast -= 1",
        "Order.count += 1",
        "log.info('call %s', next(IDS))",
        "ids = itertools.count()\nself._keep(next(ids))",
        "order = Order(1)\norder.id += 1\nself._keep(order.id)",
    ],
)
def test_a_deterministic_command_gets_no_warning(load: Load, body: str) -> None:
    assert calls_in(desk(load, body)) == []


def test_a_long_chain_of_calls_is_read_to_its_end(load: Load) -> None:
    (warning,) = calls_in(desk(load, f"self._keep(key{'.text.strip()' * 40})\nself._keep(uuid4())"))
    assert "calls uuid.uuid4()" in warning


def test_a_warning_names_the_line_and_how_to_silence_it(load: Load) -> None:
    cls = desk(load, "self._keep(uuid4())")
    file = Path(str(sys.modules[cls.__module__].__file__))
    line = file.read_text().splitlines().index("        self._keep(uuid4())") + 1

    (warning,) = calls_in(cls)
    assert warning.startswith(f"{file}:{line}: Desk.run calls uuid.uuid4()")
    assert "`# raftify: ignore[call]`" in warning


@pytest.mark.parametrize(("value", "hash_seed", "count"), [("key", "", 1), ("key", "7", 0), ("len(key)", "", 0)])
def test_a_hash_gets_a_warning_if_it_differs_between_processes(
    load: Load, monkeypatch: pytest.MonkeyPatch, value: str, hash_seed: str, count: int
) -> None:
    monkeypatch.setenv("PYTHONHASHSEED", hash_seed)
    assert len(calls_in(desk(load, f"self._keep(hash({value}))"))) == count


@pytest.mark.parametrize(
    "fallback",
    [
        "self.id = self.id or str(uuid4())",
        "if self.id is None: self.id = str(uuid4())",
        "self.id = str(uuid4()) if not self.id else self.id",
    ],
)
def test_a_fallback_gets_a_warning_only_where_the_field_may_be_missing(load: Load, fallback: str) -> None:
    program = f"""
@dataclass
class Job:
    id: str | None = None
    def __post_init__(self):
        {fallback}
class Jobs(Replicated):
    @command
    def add(self, required: str, optional: str | None) -> None:
        Job(ARGUMENTS)
"""
    for arguments, count in {"required": 0, "id=required": 0, "": 1, "None": 1, "optional": 1}.items():
        assert len(calls_in(load(program, {"ARGUMENTS": arguments}).Jobs)) == count, arguments


HELPERS = """
import functools, logging, random, time
log = logging.getLogger("jobs")
def traced(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)
    return wrapper
def touch(now=None, refresh=False):
    FALLBACK
def forward(now):
    return touch(now)
def note(text, *values, **fields):
    "Logs a line."
    if not text:
        return
    line = f"{text} {values}"
    log.info(line, extra=fields)
def note_fields(**fields):
    fields["at"] = time.time()
    log.info("%s", fields)
def stamped(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        kwargs["value"] = time.time()
        log.info("%s", kwargs)
        return function(*args, **kwargs)
    return wrapper
class Stopwatch:
    def __init__(self):
        self.start = time.monotonic()
class Jobs(Replicated):
    value: float
    @traced
    def _touch(self, now: float | None = None):
        return touch(now=now)
    def _choose(self, items):
        return items[0] if items else random.random()
    def _round(self, exact=False):
        return 1 if exact else random.random()
    def _stub(self, at):
        raise NotImplementedError
    def _note(self, at):
        note("at", at)
    def _finish(self, value, start):
        self.value = value
        note("took", time.time() - start)
    @stamped
    def _stamp(self, value):
        self.value = value
    def _since(self, start):
        return time.time() - start
    def _keep(self, value):
        note("keeping", value)
        self.value = value
    @command
    def run(self, key: str, optional: float | None = None) -> None:
        BODY
"""


def helper_warnings(load: Load, body: str, fallback: str = "return now or time.time()") -> list[str]:
    edits = {"BODY": body.replace("\n", "\n        "), "FALLBACK": fallback.replace("\n", "\n    ")}
    return calls_in(load(HELPERS, edits).Jobs)


@pytest.mark.parametrize(
    "fallback",
    [
        "if now is None:\n    now = time.time()\nreturn now",
        "now = now or time.time()\nreturn now",
        "if now is not None:\n    return now\nreturn time.time()",
        "return time.time() if now is None else now",
        "rng = now or random\nreturn rng.random()",
        "rng = random if now is None else now\nreturn rng.random()",
        "if now is None or now <= 0:\n    now = time.time()\nreturn now",
        "if now is None or refresh:\n    now = time.time()\nreturn now",
        "if now is None and log.disabled:\n    return time.time()",
        "return now if now is not None and now > 0 else time.time()",
        "at = now\nreturn at or time.time()",
    ],
)
def test_a_helpers_fallback_gets_a_warning_only_if_a_call_needs_it(load: Load, fallback: str) -> None:
    for body, count in {"touch(self.raft.now)": 0, "touch()": 1, "touch(None)": 1, "touch(optional)": 1}.items():
        assert len(helper_warnings(load, body, fallback)) == count, body


@pytest.mark.parametrize(
    ("body", "count"),
    [
        ("self._touch(self.raft.now)", 0),
        ("self._touch()", 1),
        ("Jobs._touch(self, self.raft.now)", 0),
        ("Jobs._touch(self)", 1),
        ("forward(self.raft.now)", 0),
        ("forward(None)", 1),
        ("touch(self.raft.now)\ntouch()", 1),
        ("touch(optional or self.raft.now)", 0),
        ("if optional is None:\n    optional = self.raft.now\ntouch(optional)", 0),
        ("if optional is None:\n    return\ntouch(optional)", 0),
        ("now = None\nif key:\n    now = self.raft.now\ntouch(now)", 1),
        ("self.value = optional or time.time()", 1),
        ("self._choose(key)", 1),
        ("self._round(key.isdigit())", 1),
        ("self._round()", 1),
        ("if optional is None or not key:\n    return\ntouch(optional)", 0),
        ("if optional is None and not key:\n    return\ntouch(optional)", 1),
        ("if key and self.raft.version < 1:\n    touch()", 0),
        ("if key or self.raft.version < 1:\n    touch()", 1),
    ],
)
def test_a_missing_argument_is_followed_through_calls(load: Load, body: str, count: int) -> None:
    assert len(helper_warnings(load, body)) == count


@pytest.mark.parametrize(
    ("body", "count"),
    [
        ("note('at', time.time(), at=time.time())", 0),
        ("self._note(time.time())", 0),
        ("start = time.time()\nself._finish(1, start)", 0),
        ("start = time.time()\nif time.time() - start > 1:\n    self._note(key)", 0),
        ("start = time.time()\nseconds = self._since(start)\nnote('took', seconds)", 0),
        ("watch = Stopwatch()\nnote('took', time.monotonic() - watch.start)", 0),
        ("note_fields(key=key)", 0),
        ("line = {'at': time.time()}\nline.update(key=key)\nlog.info(line)", 0),
        ("words = [key]\nwords.append(time.ctime())\nprint(*words)", 0),
        ("line = {}\nline['at'] = time.time()\nlog.info(line)\nself.value = line['at']", 1),
        ("line = self.value = {}\nline['at'] = time.time()\nlog.info(line)", 1),
        ("line = {}\nline = self.value\nline['at'] = time.time()\nlog.info(line)", 1),
        ("words = []\nwords.append(self._keep(time.time()))\nprint(words)", 1),
        ("self._stamp()", 1),
        ("self.value = Stopwatch().start", 1),
        ("self._finish(time.time(), 1)", 1),
        ("self._finish(start=1, value=time.time())", 1),
        ("self._keep(time.time())", 1),
        ("self._stub(time.time())", 1),
        ("note('kept', self._keep(time.time()))", 1),
        ("if time.time() > 1:\n    self._keep(1)", 1),
        ("now = time.time()\nself._note(now)\nself.value = now", 1),
    ],
)
def test_a_value_that_a_helper_only_logs_gets_no_warning(load: Load, body: str, count: int) -> None:
    assert len(helper_warnings(load, body)) == count


@pytest.mark.parametrize(
    ("fallback", "body"),
    [
        ("if now is None or refresh:\n    return time.time()", "touch(self.raft.now, refresh=key == 'all')"),
        ("if now is None or refresh:\n    return time.time()", "touch(self.raft.now, **self.value)"),
        ("if now is None or now > 1000:\n    return time.time()", "touch(self.raft.now)"),
        ("for _ in range(2):\n    if refresh:\n        return time.time()\n    refresh = True", "touch()"),
    ],
)
def test_a_fallback_that_another_condition_can_reach_gets_a_warning(load: Load, fallback: str, body: str) -> None:
    assert len(helper_warnings(load, body, fallback)) == 1


@pytest.mark.parametrize(
    "fallback",
    [
        "return options.get('now') or time.time()",
        "return options.get('now', time.time())",
        "options.setdefault('now', time.time())",
        "return options['now'] if 'now' in options else time.time()",
        "now = options.pop('now', None)\n    return time.time() if now is None else now",
        "return touch(**options)",
    ],
)
def test_a_fallback_for_an_item_of_kwargs_gets_a_warning_only_if_a_call_needs_it(load: Load, fallback: str) -> None:
    edits = {
        "FALLBACK": "return now or time.time()",
        "def forward(": f"def make(**options):\n    {fallback}\ndef forward(",
    }
    for body, count in {"make(now=self.raft.now)": 0, "make(refresh=1)": 1, "make(now=optional)": 1}.items():
        assert len(calls_in(load(HELPERS, edits, {"BODY": body}).Jobs)) == count, body


TIMERS = """
import collections, contextlib, functools, logging, time
from click import Context, Command
log = logging.getLogger("jobs")
TIMES, DEADLINES = collections.defaultdict(list), {}
CLIENT = Context(Command("an object of an installed package"))
def traced(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)
    return wrapper
def audited(function):
    @functools.wraps(function)
    def wrapper(self, *args):
        self.value = args[0]
        return function(self, *args)
    return wrapper
class Timer:
    def __init__(self, jobs=None):
        self.jobs = jobs
        self.created = time.time()
    def __enter__(self):
        self.start = time.perf_counter()
        return self
    def __exit__(self, *error):
        self.elapsed = time.perf_counter() - self.start
        EXIT
@contextlib.contextmanager
def measured(name):
    start = time.perf_counter()
    try:
        yield
    finally:
        seconds = time.perf_counter() - start
        TIMES[name].append(round(seconds * 1000))
@functools.lru_cache
def note_once(value):
    log.info("%s", value)
class Jobs(Replicated):
    value: float
    @traced
    def _note(self, value):
        log.info("%s", value)
    @traced
    def _keep(self, value):
        log.info("%s", value)
        self.value = value
    @audited
    def _audit(self, value):
        log.info("%s", value)
    @command
    def run(self, key: str) -> None:
        BODY
"""


def timer_warnings(load: Load, body: str, exit: str = "log.info('%s', self.elapsed)") -> list[str]:
    return calls_in(load(TIMERS, {"BODY": body.replace("\n", "\n        "), "EXIT": exit}).Jobs)


@pytest.mark.parametrize(
    ("exit", "is_mistake"),
    [
        ("log.info('%s since %s', self.elapsed, self.created)", False),
        ("if self.elapsed > 1: log.warning('slow')", False),
        ("TIMES[type(self.jobs)].append(self.elapsed)", False),
        ("CLIENT.labels(self.jobs).set(self.elapsed)", False),
        ("self.jobs.value += self.elapsed", True),
        ("self.jobs.value = self.created", True),
        ("if self.elapsed > 1: raise TimeoutError", True),
    ],
)
def test_a_timer_gets_a_warning_only_if_it_affects_the_command(load: Load, exit: str, is_mistake: bool) -> None:
    assert bool(timer_warnings(load, "with Timer(self):\n    self.value = 1", exit)) == is_mistake


@pytest.mark.parametrize(
    ("body", "is_mistake"),
    [
        ("with Timer() as timer:\n    pass\nlog.info('%s', timer.elapsed)", False),
        ("with Timer() as timer:\n    pass\nself.value = timer.elapsed", True),
        ("with Timer():\n    self.value = time.time()", True),
        ("with measured(key):\n    self.value = 1", False),
        ("start = time.time()\nDEADLINES['total'] += time.time() - start", False),
        ("DEADLINES[key] = time.time() + 60", True),
        ("TIMES[key].append(uuid4())", True),
        ("CLIENT.gauge('last run', time.time())", False),
        ("self.value = CLIENT.convert(time.time())", True),
        ("self._note(time.time())", False),
        ("note_once(time.time())", False),
        ("start = time.time()\nif time.time() - start > 1:\n    self._note(key)", False),
        ("self._keep(time.time())", True),
        ("self._audit(time.time())", True),
    ],
)
def test_metrics_and_decorated_loggers_may_read_the_clock(load: Load, body: str, is_mistake: bool) -> None:
    assert bool(timer_warnings(load, body)) == is_mistake


def test_a_comment_in_a_helper_silences_it_for_every_command(load: Load) -> None:
    comments = {f"{call}\n": f"{call}  # raftify: ignore[call]\n" for call in ("time()", "counter()", "- self.start")}
    edits = {"BODY": "with Timer(self): pass", "EXIT": "self.jobs.value += self.elapsed"}
    assert len(calls_in(load(TIMERS, edits).Jobs)) == 3
    assert calls_in(load(TIMERS, edits, comments).Jobs) == []


def test_a_deep_call_graph_is_read_to_its_end(load: Load) -> None:
    chain = "".join(f"def level{number}():\n    return level{number + 1}()\n" for number in range(300))
    edit = {"def stamp():": f"{chain}def level300():\n    return time.time()\ndef stamp():"}

    deep, shallow = calls_in(desk(load, "self._keep(level0())\nself._keep(uuid4())", edit))
    assert "calls time.time()" in deep
    assert "calls uuid.uuid4()" in shallow
    assert calls_in(desk(load, "log.info(level0())", edit)) == []


def test_a_default_factory_can_be_silenced_at_its_field(load: Load) -> None:
    assert calls_in(desk(load, "self.tickets[key] = Ticket()", {"#id": "# raftify: ignore[call]"})) == []


def test_a_class_without_source_gets_no_warning(load: Load) -> None:
    cls = desk(load, "self._keep(uuid4())")
    Path(str(sys.modules[cls.__module__].__file__)).write_text("")
    assert calls_in(cls) == []


async def test_a_start_parses_each_of_many_files_once(
    load: Load, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    helpers = [load(f"def helper():\n    return {number}").__name__ for number in range(40)]
    body = "\n".join(f"{name}.helper()" for name in helpers)
    cls = desk(load, body, {"#more": f"\nimport {', '.join(helpers)}"})

    texts = []
    parse = ast.parse
    monkeypatch.setattr(
        ast, "parse", lambda text, *args, **options: texts.append(text) or parse(text, *args, **options)
    )
    async with one_node(tmp_path, cls()):
        assert sum(isinstance(text, str) and "def helper" in text for text in texts) == len(helpers)


def test_alarms_activations_upgrades_and_new_parts_are_read(load: Load) -> None:
    program = """
class Room(Replicated):
    id: UUID
    def __init__(self):
        self.id = uuid4()
class Old(Replicated, name="House"):
    pass
class House(Timed, version=2, before=Old):
    rooms: dict[str, Room]
    def upgrade(self, old):
        self.id = uuid4()
    def on_alarm(self, name):
        self.id = uuid4()
    @on_activation(2)
    def fill(self) -> None:
        self.id = uuid4()
"""
    names = {warning.split()[1] for warning in calls_in(load(program).House)}
    assert names == {"Room.__init__", "House.upgrade", "House.on_alarm", "House.fill"}


DEPOT = """
import copy, dataclasses
from raftify_ffi import Refused
@dataclass
class Parcel:
    labels: list[str] = field(default_factory=list)
    weight: int = 0
@dataclass(frozen=True)
class Address:
    street: str
@dataclass
class Crate:
    parcels: list[Parcel]
    def __post_init__(self):
        self.first = self.parcels[:1]
class Shelf(Replicated):
    parcels: list[Parcel]
    rows: Table[int, Parcel]
    def __init__(self):
        self.parcels, self.rows = [], {1: Parcel()}
    @command
    def weigh(self) -> None:
        self.rows[1].weight += 1
class Depot(Replicated):
    parcels: dict[int, Parcel]
    waiting: list[Parcel] #waiting
    addresses: list[Address]
    shelves: dict[str, Shelf]
    rows: Table[int, Parcel] #rows
    crates: Table[int, Crate]
    lists: Table[int, list[int]]
    def __init__(self):
        self.parcels, self.waiting, self.addresses, self.shelves = {1: Parcel()}, [], [], {"a": Shelf()}
        self.rows, self.crates, self.lists = {1: Parcel(), 2: Parcel()}, {}, {}
    @command
    def run(self, number: int) -> None:
        BODY
"""


def depot(load: Load, body: str, *edits: dict[str, str]) -> CheckedReplica:
    return CheckedReplica(load(DEPOT, {"BODY": body.replace("\n", "\n        ")}, *edits).Depot, format=7)


async def warnings_after_runs(replica: CheckedReplica) -> list[str]:
    for _ in range(2):
        with suppress(Refused, KeyError):
            replica.call(type(replica.state).run, 1)
        await replica.snapshot()
    return replica.warnings()


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (
            "self.waiting.append(self.parcels[1])",
            "Parcel object is stored in both Depot.parcels[…] and Depot.waiting[…]",
        ),
        ("self.waiting = [Parcel()] * 2", "stored twice in Depot.waiting[…]"),
        ("self.waiting = [copy.copy(self.parcels[1])]", "Depot.parcels[…].labels and Depot.waiting[…].labels"),
        ("self.shelves['a'].parcels = self.waiting", "Depot.waiting and Depot.shelves[…].parcels"),
        ("self.shelves['b'] = self.shelves['a']", "Shelf object is stored twice in Depot.shelves[…]"),
        ("self.parcels = {n: Parcel() for n in range(9000)}\nself.waiting = [self.parcels[8999]]", "Depot.waiting"),
        ("self.rows[1].weight += 1", "Depot.run changed a row of Depot.rows"),
        ("self.rows.get(1).labels.append('a')", "Depot.rows"),
        ("for row in self.rows.values():\n    row.weight += 1", "Depot.rows"),
        ("self.lists.setdefault(self.raft.index, []).append(1)", "Depot.lists"),
        ("row = self.rows[1]\nself.rows[1] = row\nrow.weight += 1", "Depot.rows"),
        (
            "one, other = self.rows[1], self.rows[2]\none.weight += 1\nother.weight -= 1\nself.rows[1] = one",
            "Depot.rows",
        ),
        ("one, other = self.rows[1], self.rows[2]\none.weight = other.weight = 1\nself.rows[1] = one", "Depot.rows"),
        ("self.shelves['a'].weigh()", "Shelf.rows"),
    ],
)
async def test_a_shared_object_or_a_lost_change_gets_one_warning(load: Load, body: str, expected: str) -> None:
    (warning,) = await warnings_after_runs(depot(load, body))
    assert expected in warning


@pytest.mark.parametrize(
    "body",
    [
        "self.waiting.append(copy.deepcopy(self.parcels[1]))",
        "self.addresses = [Address('High Street')] * 2",
        "self.rows[1] = self.rows[2] = self.parcels[1]",
        "row = self.rows[1]\nrow.weight += 1\nself.rows[1] = row",
        "row = self.rows[1]\nrow.weight += 1\nself.rows[1] = Parcel()",
        "row = self.rows[1]\nrow.weight += 1\ndel self.rows[1]",
        "self.rows.pop(1).weight += 1",
        "row = self.rows[1]\nrow.weight += 1\nself.rows[3] = row",
        "row = self.rows[1]\nrow.weight += 1\nself.rows[3] = dataclasses.replace(row)",
        "row = self.rows[1]\nrow.weight += 1\nself.crates[3] = Crate([row])",
        "row = self.rows[1]\nrow.weight += 1\nself.waiting.append(row)",
        "row = Parcel()\nfor key in range(300):\n    row.weight = key\n    self.rows[key] = row",
        "self.rows[1].weight += 1\nraise Refused('no')",
    ],
)
async def test_a_correct_use_of_objects_and_rows_gets_no_warning(load: Load, body: str) -> None:
    assert await warnings_after_runs(depot(load, body)) == []


def test_a_larger_state_has_no_more_objects_tracked(load: Load) -> None:
    body = "self.parcels = {n: Parcel() for n in range(number)}\nself.waiting = [Parcel() for _ in range(number)]"
    replica = depot(load, body)

    counts = set()
    for number in (2_000, 20_000):
        replica.call(type(replica.state).run, number)
        counts.add(len(list(objects_in_state(replica.state))))
    (count,) = counts
    assert 1_000 < count < 12_000


def test_the_search_for_shared_objects_skips_the_kits_fields_and_analyses_no_class(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Jobs(kit.Queues):
        notes: list[str]

        def __init__(self) -> None:
            super().__init__()
            self.notes = []

    state = Replica(Jobs).state
    monkeypatch.setattr(kit.Queues, "__raftify__", kit.Queues.__raftify__._replace(layouts=[]))

    assert [place.path for place, _ in objects_in_state(state)] == ["Jobs.notes"]
    assert not kit.Queues.__raftify__.layouts


async def test_a_comment_on_a_field_silences_its_warning(load: Load) -> None:
    comments = {"#waiting": "# raftify: ignore[shared]", "#rows": "# raftify: ignore[row]"}
    replica = depot(load, "self.waiting.append(self.parcels[1])\nself.rows[1].weight += 1", comments)
    assert await warnings_after_runs(replica) == []


@pytest.mark.parametrize(
    ("body", "count"),
    [
        ("parcel = self.parcels.get(number)\nif parcel:\n    parcel.weight += 1", 1),
        ("if parcel := self.parcels.get(number):\n    parcel.labels.append('seen')", 1),
        ("for _, parcel in list(self.parcels.items()):\n    parcel.weight = 0", 1),
        ("self.parcels[1].labels[:] = []", 1),
        ("del self.parcels[number]", 1),
        ("self.shelves['a'].parcels.sort()", 1),
        ("self.waiting.sort()  # raftify: ignore[query]", 0),
        ("waiting = list(self.waiting)\nwaiting.sort()", 0),
        ("waiting = self.waiting[:]\nwaiting.pop()", 0),
        ("parcel = self.parcels[1]\nparcel = copy.copy(parcel)\nparcel.weight = 0", 0),
        ("for parcel in copy.deepcopy(self.waiting):\n    parcel.weight = 0", 0),
        ("row = self.rows[1]\nrow.weight += 1\nself.lists[1].sort()", 0),
        ("self.parcels[1].cached = 1", 0),
    ],
)
def test_a_query_gets_a_warning_if_it_changes_the_state(load: Load, body: str, count: int) -> None:
    replica = depot(load, body, {"@command\n    def run": "@query\n    def run"})
    warnings = calls_in(type(replica.state))
    assert len(warnings) == count
    assert all("Depot.run is a query, but this line changes the state" in warning for warning in warnings)


def test_only_the_first_runs_that_use_rows_are_watched(load: Load) -> None:
    body = "if number:\n    self.rows[1].weight += number - 1"
    for harmless_number, warning_count in ((0, 1), (1, 0)):
        replica = depot(load, body)
        for number in [harmless_number] * 100 + [2]:
            replica.call(type(replica.state).run, number)
        assert len(replica.warnings()) == warning_count


@pytest.mark.parametrize("seed", range(3))
async def test_rows_get_a_warning_exactly_if_a_dict_would_have_kept_a_change(load: Load, seed: int) -> None:
    body = """for key, action in SCRIPT:
    if action == "raise":
        raise Refused("no")
    row = self.rows.get(key, Parcel())
    if action != "read":
        row.weight += 100**key  # a new row that equals a changed one would count as its copy
    if action == "assign":
        self.rows[key] = row
    if action == "delete":
        self.rows.pop(key, None)"""
    replica = depot(load, body)
    module: Any = sys.modules[type(replica.state).__module__]
    generator = random.Random(seed)

    for _ in range(30):
        keys = generator.sample(range(5), 3)
        actions = generator.choices(["read", "assign", "delete", "change", "raise"], [3, 5, 2, 2, 1], k=3)
        module.SCRIPT = list(zip(keys, actions))
        loses_change = any(action == "change" and key in replica.state.rows for key, action in module.SCRIPT)

        with suppress(Refused):
            replica.call(module.Depot.run, 1)
        assert bool(replica.warnings()) == (loses_change and "raise" not in actions)
        if replica.warnings() or generator.random() < 0.2:
            await replica.restart()


def definitions_in(program: str) -> str:
    """Returns only the imports and definitions of a program. A fragment may lack what some of them need."""
    kept = []
    for statement in ast.parse(program).body:
        is_future = getattr(statement, "module", "") == "__future__"
        if isinstance(statement, (ast.Import, ast.ImportFrom, ast.ClassDef, ast.FunctionDef)) and not is_future:
            body = textwrap.indent(ast.unparse(statement), "    ")
            kept.append(f"try:\n{body}\nexcept (ImportError, NameError):\n    pass\n")
    return "".join(kept)


def has_undefined_annotation(cls: type) -> bool:
    """Since Python 3.14, that no longer fails the class's definition."""
    try:
        versions_of(cls)
    except TypeError as error:
        return isinstance(error.__context__, NameError)
    return False


def test_the_examples_and_the_manual_get_no_warning(load: Load) -> None:
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    texts = [block.text for page in pages for block in blocks(page) if block.language in ("py", "python")]
    texts += [file.read_text() for file in (ROOT / "examples" / "programs").glob("*.py")]

    classes = []
    for text in texts:
        if re.search(r"^class .*\((Replicated|Timed)", text, re.MULTILINE) and "@command" in text:
            module = load(definitions_in(text))
            classes += [one for one in vars(module).values() if getattr(one, "__module__", "") == module.__name__]

    stores = [one for one in classes if isinstance(one, type) and issubclass(one, Replicated)]
    stores = [store for store in stores if not has_undefined_annotation(store)]
    assert len(stores) >= 15
    assert [warning for store in stores for warning in calls_in(store)] == []


def test_the_kit_which_the_adapters_use_gets_no_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    assert calls_in(kit.SharedState) == []

    # The library's code is normally not read.
    monkeypatch.setattr("raftify_ffi._checks.mistakes.calls.is_application", lambda name, *_: "raftify" in name)
    assert calls_in(kit.SharedState) == []
