"""`changed_code="refuse"`, `accept_code`, and the checks before an activation, on real nodes."""

import asyncio
import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, AsyncExitStack, contextmanager, nullcontext
from pathlib import Path
from typing import Any
from unittest import mock
from unittest.mock import patch

import pytest

from raftify_ffi import (
    ApplyError,
    Config,
    InvalidConfig,
    MachineFailed,
    Message,
    MessageType,
    Raft,
    RaftConfig,
    RaftError,
    RaftServiceClient,
    Refused,
    WrongDirectory,
)
from raftify_ffi._bridge.recording import recorded
from raftify_ffi._migrations import next_state
from raftify_ffi._node.classes.changed_code import CodeWatch
from raftify_ffi._node.shutdown import Shutdown
from raftify_ffi._node.store_host import StoreHost
from raftify_ffi.testing import RaftClusters
from raftify_ffi.testing._replay_log import ReplayLog, replay_log
from support.harness import QUICK_ELECTIONS, free_addrs, peer_list, quick_config
from support.polling import TIMEOUT, until
from support.replicated.releases import Load, edited
from support.replicated.releases import load as load
from support.running.cli_runner import answer, raftify_cli

PROGRAM = """
@dataclass
class Receipt:
    total: int
    #field
class Till(Replicated, version=1):
    total: int = 0
    #more
    @command
    def sell(self, cents: int) -> Receipt:
        self.total += cents
        return Receipt(self.total)
"""
SECOND = {"version=1": "version=2"}
FEE = {"+= cents": "+= cents + 1"}
REFACTORED = {"+= cents": "= cents + self.total"}
Node = Callable[..., Raft[Any]]


@pytest.fixture
def node(tmp_path: Path) -> Node:
    (addr,) = free_addrs(1)
    return lambda module, **settings: Raft.build(
        1, addr, module.Till(), quick_config(tmp_path, raft_config=QUICK_ELECTIONS, **settings)
    )


async def sell(node: Node, module: Any, **settings: Any) -> int:
    async with node(module, **settings) as raft:
        total = (await raft.call(module.Till.sell, 10)).total
        assert raft.status.error is None
        return total


async def refusal(node: Node, module: Any, **settings: Any) -> str:
    with pytest.raises(WrongDirectory) as caught:
        await sell(node, module, changed_code="refuse", **settings)
    return str(caught.value)


def hash_in(error: str) -> str:
    return re.findall(r'accept_code="(\w+)"', error)[0]


def hook(body: str) -> dict[str, str]:
    return SECOND | {"#more": f"@on_activation(2)\n    def convert(self): {body}"}


@pytest.mark.parametrize("setting", [{"changed_code": "stop"}, {"accept_code": "yes"}, {"accept_code": True}])
def test_invalid_settings_are_rejected(setting: dict[str, Any]) -> None:
    with pytest.raises(InvalidConfig, match=next(iter(setting))):
        Config(**setting)


async def test_accept_code_allows_one_pair_of_releases_in_both_directions(load: Load, node: Node) -> None:
    old = load(PROGRAM)
    new = load(PROGRAM, FEE)
    await sell(node, old, shutdown_snapshot_timeout=0)
    error = await refusal(node, new)
    assert "`Till.sell` has changed; write `@command(changed=2)`" in error
    assert await refusal(node, new) == error

    await sell(node, old)
    assert await sell(node, new, accept_code=hash_in(error), shutdown_snapshot_timeout=0) == 31
    await refusal(node, load(PROGRAM, REFACTORED), accept_code=hash_in(error))
    assert await sell(node, old) == 40


async def test_a_reported_replay_says_how_to_accept_it_and_recognises_a_rollback(load: Load, node: Node) -> None:
    old = load(PROGRAM)
    await sell(node, old)
    await sell(node, load(PROGRAM, REFACTORED), changed_code="report", shutdown_snapshot_timeout=0)
    async with node(old, changed_code="report") as raft:
        error = await until(lambda: raft.status.error)
    assert "was rolled back" in error and "start the previous code" not in error
    assert await sell(node, old, accept_code=hash_in(error)) == 30
    assert await sell(node, old) == 40


@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_a_new_node_compares_itself_with_the_cluster_before_it_applies_anything(
    load: Load, node: Node, tmp_path: Path, has_snapshot: bool
) -> None:
    old = load(PROGRAM)
    new = load(PROGRAM, FEE)
    (addr,) = free_addrs(1)
    async with node(old, trailing_entries=0) as leader:
        await leader.call(old.Till.sell, 10)
        if has_snapshot:
            await leader.snapshot()
        config = quick_config(tmp_path, raft_config=QUICK_ELECTIONS, changed_code="refuse")

        for _ in range(2):
            till = new.Till()
            with pytest.raises(RaftError, match="differs from the one on node 1"):
                async with Raft.build(2, addr, till, config, peers={1: leader.addr}) as joiner:
                    if 2 not in leader.status.learners:
                        await leader.members.add(2, addr, learner=True)
                    await joiner.wait()
            assert till.total == 0

        async with Raft.build(2, addr, old.Till(), config, peers={1: leader.addr}) as joiner:
            assert (await joiner.call(old.Till.sell, 10)).total == 20
            assert joiner.status.error is None


@pytest.mark.parametrize("first_setting", ["refuse", "report"])
async def test_the_right_release_starts_on_a_new_node_after_wrong_ones(
    load: Load, tmp_path: Path, first_setting: str
) -> None:
    old = load(PROGRAM)
    refund = "\n    def refund(self) -> None: self.total = 0"
    unmarked = load(PROGRAM, {"#more": f"@command{refund}"})
    marked = load(PROGRAM, SECOND, {"#more": f"@command(since=2){refund}"})
    peers = dict(enumerate(free_addrs(3), 1))

    def member(node_id: int, module: Any, changed_code: str = "refuse") -> Raft[Any]:
        settings = {"changed_code": changed_code, "shutdown_snapshot_timeout": 0}
        config = quick_config(tmp_path, raft_config=QUICK_ELECTIONS, **settings)
        return Raft.build(node_id, peers[node_id], module.Till(), config, peers=peers)

    async def expect_failure(raft: Raft[Any], text: str) -> None:
        with pytest.raises(RaftError, match=text):
            async with raft:
                await raft.wait()

    async with AsyncExitStack() as stack:
        with comparisons_delayed():  # so node 3 stops before it has served
            first = await stack.enter_async_context(member(1, old))
            await stack.enter_async_context(member(2, old))
            async with member(3, old):
                await until(lambda: first.status.leader_id)

        await first.call(old.Till.sell, 10)
        await expect_failure(member(3, unmarked, first_setting), "`Till.refund` was added")
        await expect_failure(member(3, load(PROGRAM, FEE)), r"the one on node \d.*`Till.sell` has changed")

        async with member(3, marked) as third:
            assert (await third.call(marked.Till.sell, 10)).total == 20
            assert third.status.error is None


class RefusedVoters:
    """A cluster in which only node 1 has the right release. The others store its log before they are refused."""

    def __init__(self, load: Load, directory: Path, count: int) -> None:
        self.old = load(PROGRAM)
        self.new = load(PROGRAM, FEE)
        self._directory = directory
        self._addrs = dict(enumerate(free_addrs(1 + count), 1))

    def node(self, node_id: int, module: Any, elections: RaftConfig = QUICK_ELECTIONS) -> Raft[Any]:
        settings = {"changed_code": "refuse", "shutdown_snapshot_timeout": 0}
        config = quick_config(self._directory, raft_config=elections, **settings)
        return Raft.build(node_id, self._addrs[node_id], module.Till(), config, peers=self._addrs)

    async def create(self) -> None:
        passive = RaftConfig(election_tick=10, heartbeat_tick=2, min_election_tick=10_000, max_election_tick=10_001)
        joiners = [self.node(node_id, self.new, passive) for node_id in self._addrs if node_id != 1]
        async with self.node(1, self.old) as leader, AsyncExitStack() as stack:
            with comparisons_delayed():
                for joiner in joiners:
                    await stack.enter_async_context(joiner)
                await leader.call(self.old.Till.sell, 10)
                await until(lambda: all(one.status.commit_index == leader.status.last_index for one in joiners))
            for joiner in joiners:
                await expect_refusal(joiner)


def comparisons_delayed() -> AbstractContextManager[object]:
    """Lets replication and elections win their race against the comparison, except on node 1."""
    compare = CodeWatch._compare_with_cluster
    return mock.patch.object(
        CodeWatch, "_compare_with_cluster", lambda watch, *args: watch._node_id == 1 and compare(watch, *args)
    )


async def take_over_from_node_1(raft: Raft[Any]) -> bool:
    status = raft.status
    if status.leader_id == 1:
        message = Message(MessageType.MsgTimeoutNow, to=raft.node_id, from_=1, term=status.term)
        await raft._send_message(message, TIMEOUT)
    return status.leader_id == raft.node_id


async def expect_refusal(raft: Raft[Any]) -> None:
    await until(lambda: raft.is_finished() or raft.store.total)
    assert raft.store.total == 0
    with pytest.raises(RaftError, match="differs from the one on node 1"):
        await raft.wait()


@pytest.mark.parametrize("edit", [FEE, REFACTORED], ids=["same release", "another release"])
async def test_a_refused_voter_that_wins_an_election_applies_nothing(
    load: Load, tmp_path: Path, edit: dict[str, str]
) -> None:
    voters = RefusedVoters(load, tmp_path, 1)
    await voters.create()
    async with voters.node(1, voters.old), AsyncExitStack() as stack:
        with comparisons_delayed():
            joiner = await stack.enter_async_context(voters.node(2, load(PROGRAM, edit)))
            await until(lambda: take_over_from_node_1(joiner))
        await expect_refusal(joiner)

    async with voters.node(1, voters.old), voters.node(2, voters.old) as joiner:
        assert (await joiner.call(voters.old.Till.sell, 10)).total == 20


async def test_a_majority_of_refused_voters_applies_nothing(
    load: Load, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    voters = RefusedVoters(load, tmp_path, 2)
    await voters.create()
    async with AsyncExitStack() as stack:
        joiners = [await stack.enter_async_context(voters.node(node_id, voters.new)) for node_id in (2, 3)]
        await until(lambda: all(one.status.leader_id for one in joiners))
        await until(lambda: caplog.text.count("waiting to compare") == 2 or any(one.store.total for one in joiners))
        await stack.enter_async_context(voters.node(1, voters.old))
        for joiner in joiners:
            await expect_refusal(joiner)


async def test_rows_whose_defaults_are_not_recorded_yet_do_not_change_silently(load: Load, node: Node) -> None:
    table = {"#more": "rows: Table[int, Receipt]\n    def __init__(self): self.rows = {0: Receipt(1)}"}
    old, new = (load(PROGRAM, SECOND, table, {"#field": f"tip: Annotated[int, Since(2)] = {tip}"}) for tip in (0, 5))
    await sell(node, load(PROGRAM, table))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(next_state, "row_defaults", lambda *_: {})  # as in release 0.5.0
        async with node(old) as raft:
            await raft.set_version(2)

    for _ in range(2):
        with pytest.raises(RaftError, match=r"the default of rows\.tip has changed"):
            await sell(node, new)
    await sell(node, old)
    async with node(new) as raft:
        assert await raft.read(lambda till: till.rows[0].tip) == 0


async def test_a_failed_activation_can_be_fixed_and_repeated(load: Load, node: Node) -> None:
    await sell(node, load(PROGRAM))
    async with node(load(PROGRAM, hook("self.total *= 2; 1 / 0")), changed_code="refuse") as raft:
        with pytest.raises(ApplyError, match="ZeroDivisionError"):
            await raft.set_version(2)
    async with node(load(PROGRAM, hook("self.total *= 2")), changed_code="refuse") as raft:
        await raft.set_version(2)
        assert raft.store.total == 20
    assert "cannot be undone" in await refusal(node, load(PROGRAM))


@pytest.mark.parametrize("keywords", ["", ', activate="auto"'])
async def test_a_version_that_would_go_wrong_is_not_proposed(
    load: Load, node: Node, tmp_path: Path, keywords: str
) -> None:
    more = "def upgrade(self, old): self.total = 0\n    @command(since=2)\n    def close(self) -> None: ..."
    await sell(node, load(PROGRAM))
    new = load(PROGRAM, {"version=1": f"version=2{keywords}", "#more": more})
    async with node(new) as raft, RaftServiceClient.connect(raft.addr) as client:
        for caller in (raft, client):
            with pytest.raises(ApplyError, match="upgrade would not run") as caught:
                await caller.set_version(2)
            assert caught.value.committed is False
        done = await asyncio.to_thread(raftify_cli, tmp_path, "call", raft.addr, "close")
        assert "Till.close needs version 2, but version 1 is active" in done.stderr
    assert await sell(node, load(PROGRAM)) == 20


async def test_an_automatic_migration_waits_for_its_library_format(load: Load, node: Node) -> None:
    with patch("raftify_ffi._machine.base.NEWEST_FORMAT", 2):
        await sell(node, load(PROGRAM))
    text = 'class Till(Replicated, version=2, before=Till, activate="auto"):\n    total: float = 0.0\n    tax: int = 3'
    async with node(load(PROGRAM + text), changed_code="refuse") as raft:
        await until(lambda: raft.store.raft.version == 2 and raft.status.versions.in_force == 2)
        assert await raft.read(lambda till: (till.total, till.tax)) == (10.0, 3)


async def test_members_must_agree_on_what_an_activation_runs(load: Load, raft_cluster: RaftClusters) -> None:
    modules = dict.fromkeys((1, 2, 3), load(PROGRAM))
    cluster = await raft_cluster(lambda node_id: modules[node_id].Till())
    await cluster.call(modules[1].Till.sell, 10)
    for member in cluster.nodes:
        modules[member.id] = load(PROGRAM, hook(f"self.total *= {min(member.id, 2)}"))
        await member.stop()
        await member.start()
    with pytest.raises(ApplyError, match=r"Till\.on_activation\(2\) differs"):
        await cluster.leader.raft.set_version(2)


@pytest.mark.parametrize("snapshot_timeout", [0, 20])
@pytest.mark.parametrize("more", ["", "@command(since=2)\n    def close(self) -> None: ..."])
async def test_a_command_can_be_changed_again_and_again(
    load: Load, node: Node, more: str, snapshot_timeout: int
) -> None:
    await sell(node, load(PROGRAM))
    for version, changed in enumerate(["2", "3", "4", "5", "(3, 4, 5, 6)"], 2):
        edits = {"version=1": f"version={version}", "@command": f"@command(changed={changed})", "#more": more}
        module = load(PROGRAM, edits, {"#field": 'note: Annotated[str, Since(2)] = ""'})
        async with node(module, shutdown_snapshot_timeout=snapshot_timeout) as raft:
            assert (await raft.call(module.Till.sell, 10)).total == 10 * version
            await raft.set_version(version)


@pytest.mark.parametrize(
    "edit", [FEE, SECOND | {"#more": "fee: Annotated[int, Since(2)] = 1", "+= cents": "+= cents + self.fee"}]
)
async def test_a_deployment_with_downtime_replays_nothing(load: Load, node: Node, edit: dict[str, str]) -> None:
    old = load(PROGRAM)
    new = load(PROGRAM, edit)
    await sell(node, old, shutdown_snapshot_timeout=0)
    (downtime,) = re.findall(r"downtime-\w+", await refusal(node, new))
    for _ in range(2):
        with pytest.raises(RaftError, match="start the release that applied it, and stop it gracefully"):
            async with node(new, changed_code="refuse", accept_code=downtime) as raft:
                await raft.wait()

    assert await sell(node, old, changed_code="refuse") == 20
    assert await sell(node, new, changed_code="refuse", accept_code=downtime) == 31
    assert await sell(node, old, changed_code="refuse") == 41


@pytest.mark.parametrize("sources", [["node-1"], ["node-1", "older"]])
async def test_a_recovered_node_knows_which_release_applied_its_log(
    load: Load, node: Node, tmp_path: Path, sources: list[str]
) -> None:
    old = load(PROGRAM)
    async with node(old, shutdown_snapshot_timeout=0) as raft:
        await raft.call(old.Till.sell, 10)
    if "older" in sources:  # the directory with the newest log has no record
        shutil.copytree(tmp_path / "node-1", tmp_path / "older")
        async with node(old, shutdown_snapshot_timeout=0) as raft:
            await raft.call(old.Till.sell, 0)
        (tmp_path / "node-1" / "code.json").unlink()
    answer(raftify_cli(tmp_path, "recover", *sources, "--peers", f"1={raft.addr}", "--yes"))
    shutil.rmtree(tmp_path / "node-1")
    (tmp_path / "recovered" / "node-1").rename(tmp_path / "node-1")

    assert "`Till.sell` has changed" in await refusal(node, load(PROGRAM, FEE))
    assert await sell(node, old, changed_code="refuse") == 20


@contextmanager
def startup_ends_while_closing() -> Iterator[None]:
    """Delays the engine's report that it is listening until the node begins to close, as a busy event loop can."""
    on_listening, begin_close = StoreHost.on_listening, Shutdown.begin_close

    def close_and_report(shutdown: Shutdown, *arguments: Any) -> None:
        begin_close(shutdown, *arguments)
        on_listening(shutdown._host)

    with mock.patch.object(StoreHost, "on_listening"), mock.patch.object(Shutdown, "begin_close", close_and_report):
        yield


@pytest.mark.parametrize("timing", [nullcontext, startup_ends_while_closing])
async def test_the_nodes_of_a_restored_backup_compare_their_releases(
    load: Load, node: Node, tmp_path: Path, timing: Callable[[], AbstractContextManager[None]]
) -> None:
    old = load(PROGRAM)
    async with node(old) as raft:
        await raft.call(old.Till.sell, 10)
        await raft.backup(tmp_path / "backup")
    peers = dict(enumerate(free_addrs(3), 1))
    answer(raftify_cli(tmp_path, "snapshot", "restore", "backup", "--peers", peer_list(peers), "--into", "new"))
    config = quick_config(tmp_path / "new", raft_config=QUICK_ELECTIONS, changed_code="refuse")

    def restored(node_id: int, till: Any) -> Raft[Any]:
        return Raft.build(node_id, peers[node_id], till, config, peers=peers)

    async with restored(1, old.Till()) as first, restored(2, old.Till()):
        assert (await first.call(old.Till.sell, 10)).total == 20
        till = load(PROGRAM, FEE).Till()
        with timing(), pytest.raises(MachineFailed, match="differs from the one on node"):
            async with restored(3, till) as third:
                await third.wait()
        assert till.total in (10, 20)


TIMED = {"Replicated": "Timed", "#more": "#marker\n    def on_alarm(self, name: str) -> None: self.total += 1"}
MARKED_HANDLER = SECOND | {"#marker": "@command(changed=2)"}
COMMAND_HANDLER = SECOND | {"#marker": "@command"}


async def test_calls_of_on_alarm_are_never_replayed_without_its_decorator(load: Load, node: Node) -> None:
    marked = load(PROGRAM, TIMED, MARKED_HANDLER)
    async with node(marked, shutdown_snapshot_timeout=0) as raft, RaftServiceClient.connect(raft.addr) as client:
        for caller in (raft, client):
            await caller.call(marked.Till.on_alarm, "a")

    undecorated = load(PROGRAM, TIMED, SECOND)
    with pytest.raises(RaftError, match="defines that version differently"):
        await sell(node, undecorated, changed_code="report")
    assert "`Till.on_alarm` has lost its decorator; keep `@command`" in await refusal(node, undecorated)
    changed = load(PROGRAM, TIMED, COMMAND_HANDLER, {"+= 1": "+= 2"})
    assert (await refusal(node, changed)).count("`Till.on_alarm` has changed") == 1
    assert await sell(node, load(PROGRAM, TIMED, COMMAND_HANDLER), changed_code="refuse") == 12


BELL = """class Bell(Timed):
    rung: int = 0
    #marker
    def on_alarm(self, name: str) -> None: self.rung += 1
class Till("""


@pytest.mark.parametrize("was_command", [False, True])
async def test_a_replay_knows_whether_a_new_parts_on_alarm_was_a_command(
    load: Load, node: Node, tmp_path: Path, was_command: bool
) -> None:
    part = {"class Till(": BELL, "#more": "bell: Annotated[Bell, Since(2)]"}
    await sell(node, load(PROGRAM))
    second = load(PROGRAM, SECOND, part, {"#marker": "@command" if was_command else ""})
    third = load(PROGRAM, {"version=1": "version=3"}, part, {"#marker": "@command(changed=3)"})
    keeps_log = {"changed_code": "report", "shutdown_snapshot_timeout": 0}  # "refuse" would take a snapshot
    async with node(second, **keeps_log) as raft, RaftServiceClient.connect(raft.addr) as client:
        await raft.wait_for(ready=True)
        await raft.set_version(2)
        with nullcontext() if was_command else pytest.raises(Refused, match="has no command"):
            await client.at("bell").call(third.Bell.on_alarm, "noon")
        assert raft.status.snapshot_index < raft.status.versions.since_index

    with recorded(tmp_path) as recording:  # as `rehearse` does
        request = ReplayLog(recording, recording.count)
        old, new = [await replay_log(module.Till, request) for module in (second, third)]
    assert old.outcomes and new.outcomes == old.outcomes

    for module in (third, second):  # the rollback reads the snapshot of the replay
        async with node(module) as raft:
            assert await raft.read(lambda till: till.bell.rung) == int(was_command)


@pytest.mark.parametrize(
    "releases",
    [
        [SECOND | {"#marker": '@command(name="on_alarm", changed=2)'}, MARKED_HANDLER],
        [{}, MARKED_HANDLER],
        [{}, MARKED_HANDLER, COMMAND_HANDLER],
        [SECOND, {"version=1": "version=3", "#marker": "@command(changed=3)"}],
    ],
    ids=["a command as in 0.5.0", "marker added", "marker removed", "marker not active yet"],
)
async def test_a_new_member_serves_whatever_the_history_of_on_alarm(
    load: Load, node: Node, tmp_path: Path, releases: list[dict[str, str]]
) -> None:
    settings = {"changed_code": "refuse", "trailing_entries": 0}
    for edit in releases:
        module = load(PROGRAM, TIMED, edit)
        async with node(module, **settings) as raft:
            await raft.call(module.Till.sell, 10)
            if edit is MARKED_HANDLER:
                await raft.set_version(2)

    (addr,) = free_addrs(1)
    config = quick_config(tmp_path, raft_config=QUICK_ELECTIONS, **settings)
    async with (
        node(module, **settings) as leader,
        Raft.build(2, addr, module.Till(), config, peers={1: leader.addr}) as joiner,
    ):
        await leader.members.add(2, addr, learner=True)
        await until(lambda: joiner.store.total or joiner.status.error)
        assert (await joiner.call(module.Till.sell, 0)).total == 10 * len(releases)
        assert joiner.status.error is None


@pytest.mark.parametrize("is_leftover", [False, True])
async def test_a_new_upgrade_method_is_noticed_in_any_version(load: Load, node: Node, is_leftover: bool) -> None:
    upgrade = {"#more": "def upgrade(self, previous): self.total = 100 * previous.total"}
    await sell(node, load(PROGRAM, SECOND, upgrade if is_leftover else {}))
    new = load(PROGRAM, upgrade, {"version=1": "version=3", "@command": "@command(changed=3)"})
    await sell(node, new)
    async with node(new) as raft:
        if is_leftover:
            await raft.set_version(3)
        else:
            with pytest.raises(ApplyError, match=r"would not run without `before=`.*@on_activation\(3\)"):
                await raft.set_version(3)
        assert await raft.read(lambda till: till.total) == 20


DESKS = """
RECORD
    count: int
    FIELD
    seats: int = 0
class Desk$(Replicated, name="Desk"):
    count: int = 7
    @query
    def get(self) -> list[Card$]: return [Card$(self.count, seats=2)]
class Till$(Replicated, name="Till", KEYWORDS):
    desks: dict[int, Desk$]
    def __init__(self): self.desks = {}
    @query
    def get(self) -> Card$: return Card$(1)
    @command
    def take(self) -> Card$: return Card$(1)
"""


@pytest.mark.parametrize("record", ["@dataclass\nclass Card$:", "class Card$(NamedTuple):"])
async def test_no_older_caller_reads_a_removed_field(load: Load, node: Node, record: str) -> None:
    first = edited(DESKS, {"RECORD": record, "FIELD": "paid: int = 0", "KEYWORDS": "version=1"})
    second = edited(DESKS, {"RECORD": record, "FIELD": "", "$": ""})
    old = load(first, {"$": ""})
    new = load(first + second, {"$": "V1", "KEYWORDS": "version=2, before=TillV1"})
    async with node(old) as raft:
        await raft.call(old.Till.take)

    async with node(new) as raft, RaftServiceClient.connect(raft.addr) as client:
        watch = client.at("desks", 1).watch(old.Desk.get)
        assert await anext(watch) == [old.Card(7, seats=2)]
        await raft.set_version(2)
        await raft.call(new.Till.take)
        with pytest.raises(Refused, match="paid`, which was renamed, moved or removed"):
            await anext(watch)
        for caller, method in [(raft, new.TillV1.get), (raft, new.TillV1.take), (raft.at("desks", 1), new.DeskV1.get)]:
            with pytest.raises(Refused, match="paid`, which was renamed, moved or removed"):
                await caller.call(method)

    async with node(load(second, {"KEYWORDS": "version=2"})) as raft, RaftServiceClient.connect(raft.addr) as client:
        assert await client.at("desks", 1).call(new.Desk.get) == [new.Card(7, seats=2)]
        with pytest.raises(Refused, match="paid`, which was renamed, moved or removed"):
            await client.at("desks", 1).call(old.Desk.get)


async def test_messages_name_the_difference_all_directories_and_older_backups(
    load: Load, node: Node, tmp_path: Path
) -> None:
    async def error_of(*edits: dict[str, str]) -> str:
        with pytest.raises(RaftError) as caught:
            async with node(load(PROGRAM, *edits)) as raft:
                await raft.wait()
        return str(caught.value)

    await sell(node, load(PROGRAM))
    error = await error_of({"total: int = 0": "total: float = 0.0"})
    assert "`Till.total` was int, and is now float; keep the old class" in error
    assert "Since" not in error and "and the directories of all other nodes" in error

    async with node(load(PROGRAM, hook("pass"))) as raft:
        await raft.set_version(2)
        await raft.snapshot()
        done = await asyncio.to_thread(raftify_cli, tmp_path, "version", "show", raft.addr, "--output", "table")
    assert "To restore a backup or an archive from before index" in " ".join(done.stdout.split())
