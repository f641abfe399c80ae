"""The policy for changed code, the record of a node's releases, and their announcement."""

import json
import re
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from msgspec.structs import replace

from raftify_ffi import WrongDirectory
from raftify_ffi._checks.releases.comparison import Comparison
from raftify_ffi._checks.releases.hashing import code_walk
from raftify_ffi._checks.releases.hashing.code_hashes import Body, Fingerprint
from raftify_ffi._checks.releases.hashing.fingerprint import fingerprint_of
from raftify_ffi._checks.releases.policy import Action, Likeness, Occasion, Pair, Policy, Verdict
from raftify_ffi._checks.releases.record import Record, read_record
from raftify_ffi._checks.releases.refusals import check_directory, conflict_with_member
from raftify_ffi._checks.releases.release import MAX_ANNOUNCED_BYTES, Announcement, Release, Start, release_of
from raftify_ffi._checks.releases.source_digests import SourceChange, SourceDigests
from raftify_ffi._checks.releases.source_reader import source_digests_of
from raftify_ffi._checks.releases.switches import Switch
from raftify_ffi._classes.definition.replicated import versions_of
from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi._values.types import annotations as type_analysis
from support.replicated.release_pairs import programs
from support.replicated.releases import Load
from support.replicated.releases import load as load

PROGRAM = """
import functools, os
FEES = {100: 2}
@dataclass(frozen=True)
class Settings:
    fee: int = 2
    level: str = os.getenv("TILL_LEVEL", "info")
settings = Settings()
def checked(function):
    names = dict(function.__globals__, **{f"wrapped_{__name__}": function, __name__: True})
    exec(f"def wrapper(self, cents): return {__name__} and wrapped_{__name__}(self, cents)", names)
    return functools.wraps(function)(names["wrapper"])
class Plan(Enum):
    FREE = {"seats": 1}
    def is_free(self): return self is type(self).FREE
class Meter(Replicated):
    value: int = 0
    #query
class Till(Replicated):
    total: int = 0
    meter: Meter
    #more
    @command
    #decorator
    def sell(self, cents: int) -> None:
        self.total += cents + settings.fee + FEES.get(cents, 0)
"""
FEE = {"100: 2": "100: 3"}
MORE_CENTS = {"+= cents": "+= 2 * cents"}
WRAPPED = {"#decorator": "@checked"}
QUERY = {"#query": "@query\n    def get(self) -> int: return self.value"}
UNINSPECTABLE = {"#more": "@command\n    def charge(self, plan: str) -> None: self.total -= 5 * Plan[plan].is_free()"}
LETTERS = {Action.ALLOW: ".", Action.NOTICE: "n", Action.REPORT: "E", Action.REFUSE: "X"}


def release(module: Any) -> Release:
    versions = versions_of(module.Till)
    return release_of(versions, fingerprint_of(versions), source_digests_of(versions))


def pair_of(new: Release, old: Release, accept_code: str = "") -> Pair:
    return Policy(new, refuses=True, accept_code=accept_code).pair(old)


def announced(one: Release, accept_code: str = "") -> Release:
    return Announcement.decode(Announcement(one).encode(accept_code)).release


def started(directory: Path, one: Release, held_index: int = 1, accept_code: str = "", passes: bool = True) -> Record:
    record = Record(directory, read_record(directory), one, refuses=True, accept_code=accept_code)
    check_directory(record, 1, "", 0)
    record.begin_run(held_index, 0)
    record.record_state(1)
    if passes:
        record.pass_comparison()
    record.save()
    return record


def outcome(policy: Policy, old: Release, active: int) -> str:
    """Returns a letter for a start and a join (only with "refuse"), a replay, a member and an activation."""
    pair = policy.pair(old)
    text = ""
    if policy.refuses:
        text += "X" if Comparison(pair, active).problems() else "."
        text += "X" if conflict_with_member(pair, 2, Start.EMPTY, active, active) else "."
    for actions in (pair.replayed_commands(active), pair.beside_member(active, activates_itself=False)):
        text += LETTERS[max(actions.values(), default=Action.ALLOW)]
    return text + ("X" if pair.obstacles_to(active + 1) else ".")


def test_generated_pairs_have_the_hashes_and_verdicts_of_0_6_0(load: Load) -> None:
    recorded = json.loads((Path(__file__).parents[2] / "data" / "verdicts.json").read_text())
    releases = [release(load(text)) for text in programs()]
    for new, (*hashes, row) in zip(releases, recorded["releases"], strict=True):
        assert [new.code.id, pair_of(new, releases[0]).hash] == hashes

        for old, number in zip(releases, row, strict=True):
            policies = [Policy(new, True), Policy(new, False), Policy(new, True, pair_of(new, old).hash)]
            versions = sorted(new.schemas.keys() & old.schemas.keys())
            found = [" ".join(outcome(policy, old, active) for policy in policies) for active in versions]
            assert " | ".join(found) == recorded["outcomes"][number], (releases.index(new), releases.index(old))


@pytest.mark.parametrize("cause", ["environment", "wrapper", "query"])
def test_hashes_that_differ_without_an_edit_refuse_nothing(
    load: Load, monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    base = WRAPPED if cause == "wrapper" else {}
    old = release(load(PROGRAM, base))
    if cause == "environment":
        monkeypatch.setenv("TILL_LEVEL", "debug")
    new = release(load(PROGRAM, base, QUERY if cause == "query" else {}))

    assert outcome(Policy(new, True), Release(old.code), 1) == "XXXE."
    for mine, other in ((new, old), (old, new)):
        assert outcome(Policy(mine, True), announced(other), 1) == ("..nn." if cause == "environment" else ".....")


@pytest.mark.parametrize("refuses", [True, False])
def test_a_release_that_has_read_no_state_has_applied_nothing(load: Load, tmp_path: Path, refuses: bool) -> None:
    old = release(load(PROGRAM))
    new = release(load(PROGRAM, FEE))
    started(tmp_path, old)

    failed = Record(tmp_path, read_record(tmp_path), new, refuses=refuses, accept_code="")
    failed.begin_run(10, 0)
    failed.pass_comparison()
    failed.save()

    assert started(tmp_path, old, held_index=20, passes=False).release_that_applied(15) is None
    record = Record(tmp_path, read_record(tmp_path), new, refuses=True, accept_code="")
    record.begin_run(20, 0)
    assert record.release_that_applied(10).id == old.id
    assert record.is_own_entry(10) and not record.is_own_entry(11)


def test_members_with_different_environments_can_be_upgraded_one_by_one(
    load: Load, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    unchanged = release(load(PROGRAM))
    monkeypatch.setenv("TILL_LEVEL", "debug")
    before = release(load(PROGRAM))
    started(tmp_path, before)
    harmless = started(tmp_path, release(load(PROGRAM + "PORT = 80"))).policy.release
    harmful = release(load(PROGRAM, FEE)).after(before)

    for upgraded, expected in ((harmless, "..nn."), (harmful, "XXXE.")):
        for mine, other in ((upgraded, unchanged), (unchanged, upgraded)):
            assert outcome(Policy(mine, True), announced(other), 1) == expected
            assert bool(pair_of(mine, announced(other)).obstacles_to_rejoining(1, 1)) is (upgraded is harmful)


def test_an_edit_can_be_accepted_although_a_default_differs_in_each_process(load: Load, tmp_path: Path) -> None:
    def start(*edits: dict[str, str], code: str = "") -> None:
        module = load(PROGRAM, {'os.getenv("TILL_LEVEL", "info")': "__name__"}, *edits)
        started(tmp_path, release(module), accept_code=code)

    start()
    with pytest.raises(WrongDirectory, match="start the previous release once more"):
        start(FEE, code="0" * 12)
    start()
    with pytest.raises(WrongDirectory) as caught:
        start(FEE)
    (code,) = re.findall(r'accept_code="(\w+)"', str(caught.value))

    with pytest.raises(WrongDirectory):
        start(MORE_CENTS, code=code)
    start(FEE, code=code)


@pytest.mark.parametrize("edit", [UNINSPECTABLE, {}], ids=["still uninspectable", "now inspectable"])
def test_a_release_that_0_6_0_could_not_record_has_a_way_out(load: Load, tmp_path: Path, edit: dict[str, str]) -> None:
    record = started(tmp_path, Release(release(load(PROGRAM)).code))
    unrecorded = release(load(PROGRAM, edit, FEE))
    with pytest.raises(WrongDirectory, match=r"delete .*code\.json"):
        started(tmp_path, unrecorded, 10)
    record.file.unlink()
    assert started(tmp_path, unrecorded, 10).start is Start.ORDINARY


@pytest.mark.parametrize(
    ("levels", "is_unstable"), [("abc", False), ("abcd", True), ("abcdd", False), ("abbcd", False), ("ababc", False)]
)
def test_a_hash_is_unstable_only_while_each_start_has_a_new_one(
    load: Load, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, levels: str, is_unstable: bool
) -> None:
    for level in levels:
        monkeypatch.setenv("TILL_LEVEL", level)
        record = started(tmp_path, release(load(PROGRAM)))
    assert record.has_unstable_hash("Till.sell") is is_unstable


def test_an_edit_that_no_command_reaches_refuses_nothing(load: Load) -> None:
    old = release(load(PROGRAM))
    new = release(load(PROGRAM + "PORT = 80"))
    assert outcome(Policy(new, True), old, 1) == "....."
    assert pair_of(new, old).likeness is Likeness.DIFFERENT
    assert pair_of(new, Release(old.code)).likeness is Likeness.UNKNOWN


def test_a_refusal_names_the_edited_constant(load: Load, tmp_path: Path) -> None:
    old = release(load(PROGRAM))
    new = release(load(PROGRAM, FEE))
    started(tmp_path, old)
    with pytest.raises(WrongDirectory, match=r"\.FEES` was edited"):
        started(tmp_path, new)
    for start in Start:
        assert ".FEES` was edited" in str(conflict_with_member(pair_of(new, announced(old)), 2, start, 1, 1))


@pytest.mark.parametrize(("python", "cause"), [("cpython-314", "Python's version"), ("", "the environment")])
def test_another_python_is_named_as_the_cause_of_a_difference(load: Load, python: str, cause: str) -> None:
    new = release(load(PROGRAM))
    old = replace(new, code=replace(new.code, python=python), source=new.source.on_older_python())
    assert cause in pair_of(new, old).edits_text()


def test_an_edit_under_a_generated_wrapper_can_be_accepted(load: Load, tmp_path: Path) -> None:
    def imported(*edits: dict[str, str]) -> Release:
        return release(load(PROGRAM, WRAPPED, *edits))

    started(tmp_path, imported())
    code = pair_of(imported(MORE_CENTS), imported()).hash
    pasted = {"#more": f"def config(self): return {code!r}"}
    started(tmp_path, imported(MORE_CENTS, pasted), accept_code=code)
    assert pair_of(imported(), announced(imported(MORE_CENTS, pasted), code)).is_accepted

    with pytest.raises(WrongDirectory):
        started(tmp_path, imported(FEE), accept_code=code)
    started(tmp_path, imported())
    with pytest.raises(WrongDirectory):
        started(tmp_path, imported({"+= cents": "+= 3 * cents"}), accept_code=code)


def test_an_uninspectable_command_hides_no_edit(load: Load) -> None:
    module = load(PROGRAM, UNINSPECTABLE)
    failures: dict[str, Exception] = {}
    assert fingerprint_of(versions_of(module.Till), failures).id == "2658f6076f03"  # as in release 0.9.0
    assert list(failures) == ["Till.charge"]

    for edit, charge, sell in (
        (FEE, Verdict.UNKNOWN, Verdict.UNMARKED),
        ({"5 *": "6 *"}, Verdict.UNMARKED, Verdict.SAME),
    ):
        verdicts = pair_of(release(load(PROGRAM, UNINSPECTABLE, edit)), release(module)).commands(1, may_be_older=False)
        assert (verdicts["Till.charge"], verdicts["Till.sell"]) == (charge, sell)


def test_only_its_own_hash_excuses_a_differing_replay(load: Load) -> None:
    old = release(load(PROGRAM))
    new = release(load(PROGRAM, FEE))
    pair = pair_of(new, old)
    assert pair_of(new, old, pair.hash).decide(Occasion.DIFFERING_REPLAY) is Action.REFUSE
    assert pair_of(new, old, pair.state_hash).decide(Occasion.DIFFERING_REPLAY) is Action.NOTICE


def with_commands(count: int, source: SourceDigests) -> Release:
    older = Body(bytecode="b" * 12, by_version=((0, "a" * 12),))
    body = replace(older, by_version=((0, "d" * 12),), before_python_3_15=older)
    bodies = {f"Till.c_{number:03}": body for number in range(count)}
    return Release(Fingerprint("python", [(1, 1, bodies)], "c" * 12), {}, source, stable_code="e" * 12)


@pytest.mark.parametrize("count", [1, *range(128, 136), *range(300, 310), 1000])
def test_an_announcement_fits_and_identifies_its_source_on_every_python(load: Load, count: int) -> None:
    source = release(load(PROGRAM + "".join(f"LIMIT_{number} = 1\n" for number in range(count)))).source
    one = with_commands(count, source)

    switches = [Switch(10**12 + number, "f" * 12) for number in range(4)]
    text = Announcement(one, Start.EMPTY_AGAIN, switches).encode("downtime-" + "d" * 12)
    assert len(text.encode()) <= MAX_ANNOUNCED_BYTES
    assert (announced(one).id, announced(one).code.id, announced(one).source.id) == (one.id, one.code.id, source.id)
    assert announced(one).source.change_from(source.on_older_python()) is SourceChange.SAME


def test_a_long_announcement_tells_a_renamed_variable_from_an_edit(load: Load) -> None:
    command = "    @command\n    def add_{0}(self) -> None:\n        fee_{0} = 1\n        self.total += fee_{0}\n"
    program = "class Till(Replicated):\n    total: int = 0\n" + "".join(map(command.format, range(260)))
    old = release(load(program))
    new = release(load(program, {"fee_200": "tip", "fee_201 = 1": "fee_201 = 2"})).after(old)
    assert not announced(new).code.bodies(1)["Till.add_0"].by_version

    for mine in (old, announced(old)):
        verdicts = pair_of(mine, announced(new)).commands(1, may_be_older=False)
        assert [name for name, verdict in verdicts.items() if verdict is Verdict.UNMARKED] == ["Till.add_201"]


def test_entries_that_a_refused_node_has_stored_never_count_as_its_own(load: Load, tmp_path: Path) -> None:
    old = release(load(PROGRAM))
    new = release(load(PROGRAM, FEE))
    started(tmp_path, old)
    started(tmp_path, new, 10, f"downtime-{pair_of(new, old).hash}")

    for held_index in (20, 30):
        record = started(tmp_path, old, held_index, passes=False)
        assert record.start is Start.SWITCHED
        assert record.is_own_entry(20) and not record.is_own_entry(21)

    record = started(tmp_path, new, 40)
    assert record.release_that_applied(21) is None
    assert started(tmp_path, new, 40).start is Start.ORDINARY


def test_a_record_with_many_versions_is_analyzed_once_for_all_commands(load: Load) -> None:
    def analyses(commands: int) -> tuple[int, int]:
        text = "@dataclass\nclass Row:\n"
        text += "".join(f"    field_{number}: Annotated[int, Since({number})] = 0\n" for number in range(2, 6))
        text += "class Till(Replicated, version=5):\n    total: int = 0\n"
        text += "".join(f"    @command\n    def row_{n}(self) -> Row: return Row()\n" for n in range(commands))
        with (
            mock.patch.object(type_analysis, "analyze_type", wraps=type_analysis.analyze_type) as of_types,
            mock.patch.object(code_walk, "marked_fields", wraps=code_walk.marked_fields) as of_fields,
        ):
            fingerprint_of(DeterministicMachine(load(text).Till()).declared)
        return of_types.call_count, of_fields.call_count

    assert analyses(6) == analyses(1) > (0, 0)
