"""Whether a command that runs out of memory is a fault, a rejection, or a rejection that the other voters must confirm."""

import gc
import re
import resource
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest
from pydantic import BaseModel

from raftify_ffi import Replicated, Table, command
from raftify_ffi._apply.faults import DOUBTFUL, FAULT, OUTCOME, Kind, classify
from raftify_ffi._capacity.plan import MemoryPlan, NodePlan
from raftify_ffi._formats import PRICED_MODELS_FORMAT
from support.replicated.large_commands import MIB, call, machine_of, outcomes
from support.replicated.replica import Replica

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="RLIMIT_DATA covers mappings only on Linux")

#: A node with less than 64 MiB to spare stops in any case.
SPARE_BYTES = 80 * MIB
TOO_MANY_BYTES = 96 * MIB


class Page(BaseModel):
    data: bytes


@dataclass
class Padding:
    length: int

    def __post_init__(self) -> None:
        bytes(self.length)


class Shelf(Replicated):
    count: int = 0

    @command
    def put(self, data: bytes) -> None:
        self.count += 1


class Files(Replicated):
    rows: Table[str, bytes]
    shelf: Shelf

    def __init__(self) -> None:
        self.rows = Table()
        self.shelf = Shelf()

    @command
    def put(self, data: bytes) -> None:
        self.rows["a"] = data

    @command
    def put_pages(self, pages: list[Page]) -> None:
        pass

    @command
    def size(self) -> int:
        return len(self.rows["a"])

    @command
    def allocate(self, length: int) -> None:
        bytes(length)

    @command
    def pad(self, padding: Padding, data: bytes) -> None:
        pass


@contextmanager
def little_memory() -> Iterator[None]:
    gc.collect()
    (used_kib,) = re.findall(r"VmData:\s*(\d+)", Path("/proc/self/status").read_text())
    limits = resource.getrlimit(resource.RLIMIT_DATA)
    limit = int(used_kib) * 1024 + SPARE_BYTES
    ballast = []  # it takes the free memory that earlier tests have left in the process
    try:
        resource.setrlimit(resource.RLIMIT_DATA, (limit, limits[1]))
        with suppress(MemoryError):
            while True:
                ballast.append(bytes(4 * MIB))
        resource.setrlimit(resource.RLIMIT_DATA, (limit + SPARE_BYTES, limits[1]))
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_DATA, limits)


def kind_of_failure(replica: Replica, entry: bytes) -> Kind:
    with little_memory(), pytest.raises((MemoryError, ValueError)) as raised:
        replica.apply(entry)

    kind = classify(raised.value).kind
    if kind is FAULT:
        raised.match(r"out of memory while decoding the [\d,]+ bytes of a call to \w+\.put")
    else:
        assert type(raised.value) is ValueError
        raised.match(r"^Files\.\w+ needs more memory than this node has$")
    return kind


@pytest.mark.parametrize("target", [("Files", "put"), ("Shelf", "put", "shelf")], ids=["class", "part"])
def test_arguments_that_do_not_fit_are_a_fault_of_the_node(target: tuple[str, ...]) -> None:
    replica = Replica(Files, format=PRICED_MODELS_FORMAT)
    assert kind_of_failure(replica, call(*target, data=bytes(TOO_MANY_BYTES))) is FAULT


@pytest.mark.parametrize(("format", "kind"), [(PRICED_MODELS_FORMAT - 1, DOUBTFUL), (PRICED_MODELS_FORMAT, FAULT)])
def test_many_models_stay_a_rejection_in_the_formats_whose_leaders_underprice_them(format: int, kind: Kind) -> None:
    entry = call("Files", "put_pages", pages=[{"data": bytes(TOO_MANY_BYTES)}])
    assert kind_of_failure(Replica(Files, format=format), entry) is kind


@pytest.mark.parametrize(("memory", "kind"), [(256 * MIB, DOUBTFUL), (128 * MIB, FAULT)])
def test_an_older_format_stops_a_node_only_for_a_call_that_it_would_not_have_logged(memory: int, kind: Kind) -> None:
    replica = Replica(Files, format=PRICED_MODELS_FORMAT - 1)
    replica.machine.use_plan(NodePlan(MemoryPlan(memory)))
    assert kind_of_failure(replica, call("Files", "put", data=bytes(TOO_MANY_BYTES))) is kind


def test_the_body_of_a_command_rejects_it() -> None:
    assert kind_of_failure(Replica(Files), call("Files", "allocate", length=TOO_MANY_BYTES)) is OUTCOME


def test_a_hook_of_an_argument_stops_no_node() -> None:
    assert (
        kind_of_failure(
            Replica(Files, format=PRICED_MODELS_FORMAT),
            call("Files", "pad", padding={"length": TOO_MANY_BYTES}, data=b""),
        )
        is DOUBTFUL
    )


def test_malformed_arguments_stop_no_node() -> None:
    entry = call("Files", "put", data=bytes(TOO_MANY_BYTES)) + b"trailing"
    assert kind_of_failure(Replica(Files, format=PRICED_MODELS_FORMAT), entry) is DOUBTFUL


def test_a_row_that_does_not_fit_is_left_to_the_other_voters() -> None:
    replica = Replica(Files)
    replica.call(Files.put, bytes(TOO_MANY_BYTES))
    assert kind_of_failure(replica, call("Files", "size")) is DOUBTFUL


class Tally(Replicated, atomic=True):
    count: int = 0

    @command
    def allocate(self, length: int) -> None:
        bytes(length)


class Ledger(Tally):
    rows: Table[str, Page]

    def __init__(self) -> None:
        self.rows = Table()


@pytest.mark.parametrize(("cls", "blames_rows"), [(Tally, False), (Ledger, True)])
def test_the_fault_of_an_atomic_class_mentions_rows_only_if_it_has_a_table(cls: type[Tally], blames_rows: bool) -> None:
    replica = Replica(cls)
    with little_memory(), pytest.raises(MemoryError) as raised:
        _ballast = bytes(SPARE_BYTES // 2)
        replica.call(cls.allocate, TOO_MANY_BYTES)

    assert classify(raised.value).kind is FAULT
    if blames_rows:
        raised.match(r"out of memory in Ledger\.allocate\. .* page through the table")
    else:
        assert not raised.value.args  # the node then reports that it needs more memory


def test_the_leader_logs_only_what_it_can_decode_itself() -> None:
    machine = machine_of(Files(), None)
    machine.use_plan(NodePlan(MemoryPlan(256 * MIB)))
    entries = [call("Files", "pad", padding={"length": length}, data=bytes(MIB)) for length in (1, TOO_MANY_BYTES)]
    invalid = call("Files", "put", other=bytes(MIB))

    assert outcomes(machine, *entries) == ["logged", "logged"]
    with little_memory():
        assert outcomes(machine, *entries, invalid) == ["logged", "raftify.too_large", "logged"]
