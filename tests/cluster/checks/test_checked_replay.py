"""Another release must replay the log to the state that the node had (S47, checked replay)."""

import asyncio
import errno
import re
import shutil
import tempfile
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Closed, DirectoryInUse, Raft, RaftError, WrongDirectory
from raftify_ffi._checks.releases.state_hashes import StateHashes
from raftify_ffi._deterministic.machine import DeterministicMachine
from support.harness import QUICK_ELECTIONS, LoopCluster, free_addrs, quick_config
from support.plugins.full_disks import Filler
from support.polling import until
from support.replicated.releases import Load
from support.replicated.releases import load as load
from support.replicated.verified import compare_all

PROGRAM = """
RULES = []
@RULES.append
def tax(net):
    return net + 19
@dataclass
class Bill:
    amount: int
    #field
class Billing(Replicated, name="Billing", version=1):
    bills: dict[int, Bill]
    tags: set[str]
    #more
    def __init__(self):
        self.bills, self.tags = {}, set()
    @command
    def bill(self, net: int) -> None:
        self.bills[len(self.bills)] = Bill(sum(rule(net) for rule in RULES))
    @command
    def tag(self, count: int) -> None:
        self.tags.update([f"tag {len(self.tags) + number}" for number in range(count)])
    @query
    def total(self) -> int:
        return sum(bill.amount for bill in self.bills.values())
"""
HIDDEN = {"net + 19": "net + 21"}
HARMLESS = {"net + 19": "19 + net"}
VISIBLE = {"Bill(sum": "Bill(2 + sum"}
SECOND = {"version=1": "version=2"}
LYING_MARKER = VISIBLE | SECOND | {"@command\n    def bill": "@command(changed=2)\n    def bill"}
DIFFERS = r"`Billing\.bills` differs at index"


class Host:
    """Runs one release after another on a single node. States are hashed only on request."""

    def __init__(self, log_dir: Path) -> None:
        self.directory = log_dir / "node-1"
        self.file = self.directory / "state-hashes"
        (self._addr,) = free_addrs(1)

    def build(self, module: Any, **settings: Any) -> Raft[Any]:
        settings = {"changed_code": "refuse", "verify_interval": 0, "raft_config": QUICK_ELECTIONS} | settings
        return Raft.build(1, self._addr, module.Billing(), quick_config(self.directory.parent, **settings))

    @asynccontextmanager
    async def until_crash(self, module: Any, **settings: Any) -> AsyncIterator[Raft[Any]]:
        async with self.build(module, shutdown_snapshot_timeout=0, **settings) as raft:
            await raft.wait_for(ready=True)
            yield raft

    async def bill_and_crash(self, module: Any, **settings: Any) -> None:
        async with self.until_crash(module, **settings) as raft:
            await raft.call(module.Billing.bill, 100)
            await raft.verify()

    async def replay(self, module: Any, **settings: Any) -> tuple[int, str]:
        """Returns the total and the notice of a healthy node."""
        async with self.until_crash(module, **settings) as raft:
            total = await raft.call(module.Billing.total)
            await raft.verify()  # the status then has all earlier reports
            assert raft.status.error is None
            return total, raft.status.code_notice or ""

    async def refusal(self, module: Any, match: str = DIFFERS, **settings: Any) -> str:
        before = self._files()
        with pytest.raises(WrongDirectory, match=match) as caught:
            await self.replay(module, **settings)
        assert self._files() == before
        return str(caught.value)

    def _files(self) -> dict[Path, int]:
        return {path: path.stat().st_mtime_ns for path in self.directory.rglob("*") if path.is_file()}


@pytest.fixture
def host(tmp_path: Path) -> Host:
    return Host(tmp_path)


def accept_code_in(text: str) -> str:
    return re.findall(r'accept_code="([^"]+)"', text)[0]


@pytest.mark.parametrize(("edit", "name"), [(HIDDEN, "tax"), (LYING_MARKER, "Billing.bill")])
async def test_a_differing_replay_is_refused_and_the_previous_release_restores_the_state(
    load: Load, host: Host, edit: dict[str, str], name: str
) -> None:
    old, new = load(PROGRAM), load(PROGRAM, edit)
    await host.bill_and_crash(old)

    error = await host.refusal(new)
    assert f".{name}` was edited" in error
    assert await host.refusal(new) == error
    assert await host.replay(old) == (119, "")

    async with host.build(old) as raft:
        await raft.wait_for(ready=True)
    assert await host.replay(new) == (119, ""), "a graceful stop leaves nothing to replay"


async def test_a_single_node_records_its_hashes_without_a_request(load: Load, host: Host) -> None:
    old = load(PROGRAM)
    async with host.until_crash(old, verify_interval=0.01) as raft:
        await raft.call(old.Billing.bill, 100)
        index = raft.store.raft.index
        await until(lambda: (last := raft.status.verification.last) and last.started_index > index)
    await host.refusal(load(PROGRAM, HIDDEN))


async def test_a_pass_neither_waits_for_a_slow_query_nor_abandons_it(load: Load, host: Host) -> None:
    module = load(PROGRAM, {"return sum(bill": "started.set(); may_end.wait(); return sum(bill"})
    module.started, module.may_end = threading.Event(), threading.Event()
    async with host.until_crash(module) as raft:
        await raft.call(module.Billing.bill, 100)
        total = asyncio.ensure_future(raft.call(module.Billing.total))
        try:
            await until(module.started.is_set)
            await raft.verify()
        finally:
            module.may_end.set()
        assert await total == 119


async def test_only_the_accept_code_of_the_replay_keeps_a_differing_state(load: Load, host: Host) -> None:
    new = load(PROGRAM, VISIBLE)
    await host.bill_and_crash(load(PROGRAM))
    pair = accept_code_in(await host.refusal(new, "`Billing.bill` has changed"))
    accepted = accept_code_in(await host.refusal(new, accept_code=pair))

    total, notice = await host.replay(new, accept_code=accepted)
    assert total == 121 and "keeps the new state" in notice
    await host.bill_and_crash(new)
    await host.refusal(load(PROGRAM, VISIBLE, HIDDEN), accept_code=accepted)


async def test_a_class_that_was_never_deterministic_has_a_way_out(load: Load, host: Host) -> None:
    program = PROGRAM.replace("net + 19", "uuid4().int >> 70")
    await host.bill_and_crash(load(program))
    await host.replay(load(program))

    accepted = accept_code_in(await host.refusal(load(f"{program}SETTING = None")))
    with_setting = load(f"{program}SETTING = {accepted!r}")
    async with host.until_crash(with_setting, accept_code=accepted):
        pass
    await host.replay(with_setting)


async def test_a_reported_replay_is_an_error_until_the_previous_release_is_back(load: Load, host: Host) -> None:
    old, new = load(PROGRAM), load(PROGRAM, HIDDEN)
    await host.bill_and_crash(old, changed_code="report")

    for _ in range(2):
        async with host.build(new, changed_code="report") as raft:
            assert await raft.call(new.Billing.total) == 121
            await raft.verify()
            await until(lambda raft=raft: re.search(DIFFERS, raft.status.error or ""))

    total, _ = await host.replay(old, changed_code="report")
    assert total == 119


async def test_a_snapshot_ends_the_protection_of_the_previous_state(load: Load, host: Host) -> None:
    old, new = load(PROGRAM), load(PROGRAM, HIDDEN)
    await host.bill_and_crash(old)
    async with host.build(new, changed_code="report") as raft:
        await raft.wait_for(ready=True)
        snapshot = await raft.snapshot()
        await until(lambda: raft.status.snapshot_index >= snapshot.index)
        await raft.call(new.Billing.bill, 100)
    assert await host.replay(old) == (242, "")


async def test_the_check_never_changes_the_state_of_commands_with_a_global_variable(load: Load, host: Host) -> None:
    program = PROGRAM.replace("net + 19", "next(IDS)") + "IDS = iter(range(1, 100))\n"
    edited = f"{program}UNRELATED = 1"
    await host.bill_and_crash(load(program))
    assert await host.replay(load(edited), changed_code="report") == (1, "")

    with pytest.raises(RaftError, match=DIFFERS) as caught:
        async with host.build(load(edited)) as raft:
            await raft.wait()
    assert await host.replay(load(edited), accept_code=accept_code_in(str(caught.value))) == (1, "")


async def test_a_state_is_compared_after_a_command_that_raises(load: Load, host: Host) -> None:
    raises = {"in RULES))": "in RULES)); raise KeyError(net)"}
    old = load(PROGRAM, raises)
    async with host.until_crash(old) as raft:
        with pytest.raises(RaftError, match="KeyError"):
            await raft.call(old.Billing.bill, 100)
        await raft.verify()
    async with host.until_crash(load(PROGRAM, raises, HIDDEN), changed_code="report") as raft:
        await until(lambda: re.search(DIFFERS, raft.status.error or ""))


async def test_the_entries_after_the_last_pass_are_reported_as_unchecked(load: Load, host: Host) -> None:
    old = load(PROGRAM)
    async with host.until_crash(old) as raft:
        await raft.call(old.Billing.tag, 1)
        await raft.verify()
        await raft.call(old.Billing.bill, 100)
        index = raft.store.raft.index

    total, notice = await host.replay(load(PROGRAM, HIDDEN))
    assert total == 121
    assert f"from index {index} to {index}, and their replay is unchecked" in notice

    total, _ = await host.replay(old)
    assert total == 119, "the hashes of an unchecked replay must not refuse the rollback"
    await host.bill_and_crash(load(PROGRAM, HIDDEN))
    await host.refusal(old, "either state may differ")


@pytest.mark.parametrize("loss", ["missing", "torn", "digest version", "snapshot", "other log"])
async def test_hashes_that_cannot_be_used_refuse_nothing(
    load: Load, host: Host, loss: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = load(PROGRAM)
    await host.bill_and_crash(old)
    recorded = host.file.read_bytes()

    if loss == "missing":
        host.file.unlink()
    elif loss == "torn":
        host.file.write_bytes(recorded[:100])
    elif loss == "digest version":
        monkeypatch.setattr(DeterministicMachine, "digest_version", DeterministicMachine.digest_version + 1)
    elif loss == "snapshot":
        async with host.until_crash(old) as raft:
            await raft.snapshot()
            await raft.call(old.Billing.bill, 100)
    else:
        shutil.rmtree(host.directory)
        await host.bill_and_crash(old)
        host.file.write_bytes(recorded)

    _, notice = await host.replay(load(PROGRAM, HIDDEN))
    assert "unchecked" in notice


async def test_a_harmless_release_repeats_a_pass_with_commands_between_its_slices(load: Load, host: Host) -> None:
    hook = SECOND | {"#more": "#more\n    @on_activation(2)\n    def start(self): self.tags.add('second')"}
    await host.bill_and_crash(load(PROGRAM))
    old = load(PROGRAM, hook)
    async with host.until_crash(old) as raft:
        await raft.set_version(2)
        await until(lambda: raft.status.snapshot_index >= raft.status.versions.since_index)
        await raft.call(old.Billing.tag, 10_000)
        verified = asyncio.create_task(raft.verify())
        while not verified.done():
            await raft.call(old.Billing.bill, 100)
            await raft.call(old.Billing.tag, 1)
        expected = await raft.call(old.Billing.total)
    (slices,) = StateHashes.read(host.file).passes()
    assert len(slices) > 5

    harmful = load(PROGRAM, hook, {"tag {": "label {"})
    pair = accept_code_in(await host.refusal(harmful, "has changed"))
    await host.refusal(harmful, r"`Billing\.tags` differs", accept_code=pair)

    added = {
        "version=2": "version=3",
        "#field": "note: Annotated[str, Since(3)] = 'none'",
        "#more": "count: Annotated[int, Since(3)] = 0",
        "Bill:": "Invoice:",
        "Bill]": "Invoice]",
        "Bill(": "Invoice(",
    }
    total, notice = await host.replay(load(PROGRAM, hook, HARMLESS, added))
    assert total == expected and "check failed" not in notice


async def test_the_check_replays_an_activation(load: Load, host: Host) -> None:
    second = SECOND | {
        "@command\n    def bill": "@command(changed=2)\n    def bill",
        "rule(net)": "rule(net * self.raft.version)",
    }
    await host.bill_and_crash(load(PROGRAM))
    old = load(PROGRAM, second)
    async with host.until_crash(old, changed_code="report") as raft:  # "refuse" would take a snapshot
        await raft.set_version(2)
        await raft.call(old.Billing.bill, 100)
        await raft.verify()

    await host.refusal(load(PROGRAM, second, {"net + 19": "min(net, 100) + 19"}))
    total, notice = await host.replay(load(PROGRAM, second, HARMLESS))
    assert total == 338 and "unchecked" not in notice


async def test_a_node_that_is_closed_during_the_check_repeats_it(load: Load, host: Host) -> None:
    await host.bill_and_crash(load(PROGRAM))
    new = load(PROGRAM, HIDDEN)
    raft = host.build(new)
    new.RULES.append(lambda net: raft._lifecycle.shutdown.begin_close(0) or 0)
    with pytest.raises((Closed, WrongDirectory)):
        await raft.run()
    await host.refusal(load(PROGRAM, HIDDEN))


async def test_the_directory_of_a_running_node_is_not_checked(load: Load, host: Host) -> None:
    old = load(PROGRAM)
    await host.bill_and_crash(old)
    async with host.until_crash(old):
        with pytest.raises(DirectoryInUse):
            await host.replay(load(PROGRAM, HIDDEN))


async def test_a_failed_write_of_the_hashes_is_made_up_for(
    load: Load, host: Host, caplog: pytest.LogCaptureFixture
) -> None:
    old = load(PROGRAM)
    async with host.until_crash(old) as raft:
        host.file.mkdir()
        await raft.call(old.Billing.bill, 100)
        await raft.verify()
        await until(lambda: "may not be checked" in caplog.text)
        host.file.rmdir()
        await raft.verify()
    await host.refusal(load(PROGRAM, HIDDEN))


@pytest.mark.deep
async def test_the_check_needs_room_on_only_one_of_two_disks(
    load: Load, small_disk: Path, filler: Filler, host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    await host.bill_and_crash(load(PROGRAM))
    on_full_disk = Host(small_disk)
    await on_full_disk.bill_and_crash(load(PROGRAM))
    filler.keep_full(small_disk)

    await on_full_disk.refusal(load(PROGRAM, HIDDEN))
    monkeypatch.setattr(tempfile, "tempdir", str(small_disk))
    await host.refusal(load(PROGRAM, HIDDEN))


async def test_without_a_dry_run_a_differing_replay_is_neither_read_nor_stored(
    load: Load, host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_room(**_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    await host.bill_and_crash(load(PROGRAM))
    monkeypatch.setattr(tempfile, "TemporaryFile", no_room)

    raft = host.build(load(PROGRAM, HIDDEN), snapshot_entries=1)
    with pytest.raises(RaftError, match=DIFFERS):
        async with raft:
            with pytest.raises(RaftError):
                raft.stale_read(lambda state: state.bills)
            await raft.wait()

    async with host.until_crash(load(PROGRAM, HARMLESS)) as raft:
        assert await raft.call(type(raft.store).total) == 119
        assert raft.stale_read(lambda state: state.total()) == 119
        await raft.snapshot()


async def test_a_repair_ends_the_report_and_outdates_the_hashes(load: Load, tmp_path: Path) -> None:
    old = release = load(PROGRAM)
    async with LoopCluster(lambda: release.Billing(), tmp_path, changed_code="report", verify_interval=0) as cluster:
        leader = cluster.leader
        follower = next(node for node in cluster.nodes if node is not leader)
        await leader.raft.call(old.Billing.bill, 100)
        await compare_all(cluster)

        release = load(PROGRAM, HIDDEN)
        await follower.restart()
        await until(lambda: re.search(DIFFERS, follower.status.error or ""))
        await leader.raft.repair(leader.id)
        await until(lambda: follower.status.error is None)

        await follower.restart()
        assert await follower.raft.call(release.Billing.total) == 119
        assert follower.status.error is None
