"""Ten generated releases are deployed to three nodes under writes, with old clients, a watch, crashes, rollbacks,
recoveries and restored backups. Each release is either rejected before it changes anything, or every node and client agrees
with a model. A correctly marked release is never rejected.

In between, harmful releases get past the analysis. They must leave the majority's data right.
"""

import asyncio
import copy
import random
import re
import shutil
from collections.abc import AsyncIterator, Awaitable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import pytest

from raftify_ffi import MembershipError, RaftError, RaftServiceClient, Refused, WrongDirectory
from raftify_ffi._ffi.offline import inspect
from raftify_ffi._node.classes.logged_commands import has_uncovered_commands
from support.harness import QUICK_ELECTIONS, LoopCluster, LoopNode, peer_list
from support.polling import TIMEOUT, until
from support.replicated.generated_releases import (
    HARMFUL,
    MIGRATIONS,
    REFACTORINGS,
    Edit,
    Model,
    fee_of,
    harmful_edit,
    next_edit,
    source_of,
    version_of,
)
from support.replicated.releases import Load
from support.replicated.releases import load as load
from support.replicated.verified import compare_all
from support.running.cli_runner import answer, raftify_cli


class Release(NamedTuple):
    module: Any
    edits: list[Edit]
    accept_code: str | None = None

    def choices(self, kind: str, first: str) -> dict[str, int]:
        """Returns the values or names that this release knows, each with the version that added it."""
        return {first: 1} | {edit.target: edit.version for edit in self.edits if edit.kind == kind}


class Clients:
    """The clients of every release so far. They make one call at a time, and compare its outcome with the model."""

    def __init__(self, releases: list[Release], seed: int) -> None:
        self._releases = releases
        self._draws = random.Random(seed)
        self.model = Model()
        self._calls = 0

    @property
    def _edits(self) -> list[Edit]:
        return self._releases[-1].edits

    @asynccontextmanager
    async def running(self, addrs: list[str]) -> AsyncIterator[None]:
        async with AsyncExitStack() as stack:
            # A client remembers the active version, so each release needs its own.
            releases = [self._draws.choice(self._releases), *self._releases[-2:]]
            callers = [(one, await stack.enter_async_context(RaftServiceClient.connect(*addrs))) for one in releases]
            totals = {self.model.total}
            watched: list[int] = []
            stop = asyncio.Event()

            async def write() -> None:
                while not stop.is_set():
                    call = self._draws.choice([self._put, self._put, self._get, self._add, self._remind])
                    await call(*self._draws.choice(callers))
                    totals.add(self.model.total)
                    self._calls += 1
                    await asyncio.sleep(0.01)  # leaves the event loop to the nodes

            async def watch(release: Release, client: RaftServiceClient) -> None:
                async for _, total in client.watch(release.module.Shop.progress):
                    watched.append(total)

            self._writer = asyncio.create_task(write())
            watcher = asyncio.create_task(watch(*callers[0]))
            try:
                yield
                stop.set()
                await self._writer
                await until(lambda: watcher.result() if watcher.done() else watched[-1:] == [self.model.total])
                assert watched == sorted(watched) and set(watched) <= totals
            finally:
                self._writer.cancel()
                watcher.cancel()
                await asyncio.gather(self._writer, watcher, return_exceptions=True)

    async def make_calls(self, count: int) -> None:
        target = self._calls + count
        await until(lambda: self._writer.result() if self._writer.done() else self._calls >= target)

    def _is_before_migration(self, release: Release) -> bool:
        return any(edit.kind in MIGRATIONS for edit in self._edits[len(release.edits) :])

    def _lacks_value_of(self, release: Release, item: dict[str, Any] | None) -> bool:
        known = release.choices("member", "held") | release.choices("value", "plain")
        return item is not None and not {item["state"], item["kind"]} <= known.keys()

    def _check_item(self, release: Release, item: Any, expected: dict[str, Any] | None) -> None:
        if expected is None:
            assert item is None
            return
        assert (type(item), type(item.state)) == (release.module.Item, release.module.State)
        inactive = {edit.target for edit in release.edits if edit.kind == "field" and edit.version > self.model.version}
        assert {name: value for name, value in plain(item).items() if name not in inactive}.items() <= expected.items()

    async def _put(self, release: Release, client: RaftServiceClient) -> None:
        shop = release.module.Shop
        key = self._draws.randrange(30)
        state, state_since = self._draws.choice(list(release.choices("member", "held").items()))
        kind, kind_since = self._draws.choice(list(release.choices("value", "plain").items()))
        outcome = await outcome_of(client.call(shop.put, key, 5, release.module.State(state), kind))
        if isinstance(outcome, Refused):
            assert outcome.code == "raftify.version"
            assert max(state_since, kind_since) > outcome.data["version"] or self._is_before_migration(release)
            return

        version, total = await client.call(shop.progress)
        assert version >= max(state_since, kind_since)
        self.model.advance(self._edits, version)
        replaced = self.model.put(self._edits, key, 5, state, kind)
        assert total == self.model.total
        if isinstance(outcome, RaftError):
            assert outcome.committed is True and self._lacks_value_of(release, replaced), outcome
        else:
            self._check_item(release, outcome, replaced)

    async def _get(self, release: Release, client: RaftServiceClient) -> None:
        key = self._draws.randrange(30)
        outcome = await outcome_of(client.call(release.module.Shop.get, key))
        if isinstance(outcome, RaftError):
            assert "does not match the type" in str(outcome)
            assert self._is_before_migration(release) or self._lacks_value_of(release, self.model.items.get(key))
            return
        version, item = outcome
        self.model.advance(self._edits, version)
        self._check_item(release, item, self.model.items.get(key))

    async def _add(self, release: Release, client: RaftServiceClient) -> None:
        name, since = self._draws.choice(list(release.choices("model", "tallies").items()))
        place = name, self._draws.randrange(4)
        try:
            version, count = await client.at(*place).call(release.module.Tally.add, 3)
        except Refused:
            assert since > self.model.version
            return
        assert version >= since
        self.model.advance(self._edits, version)
        assert count == self.model.add(self._edits, place, 3)

    async def _remind(self, release: Release, client: RaftServiceClient) -> None:
        name = f"alarm {self._calls}"
        await client.call(release.module.Shop.remind, name)
        self.model.alarms.add(name)


async def outcome_of(call: Awaitable[Any]) -> Any:
    try:
        return await call
    except RaftError as error:
        return error


def plain(item: Any) -> dict[str, Any]:
    return {name: msgspec.to_builtins(getattr(item, name)) for name in item.__dataclass_fields__}


class Shops(LoopCluster[Any]):
    """Starts each node with `release`."""

    def __init__(self, release: Release, directory: Path) -> None:
        self.release = release
        super().__init__(
            lambda: self.release.module.Shop(), directory, changed_code="refuse", raft_config=QUICK_ELECTIONS
        )

    def _config(self, node_id: int) -> Any:
        config = super()._config(node_id)
        config.accept_code = self.release.accept_code
        return config


class Operator:
    def __init__(self, load: Load, directory: Path, seed: int) -> None:
        self._load = load
        self._directory = directory
        self._draws = random.Random(seed)
        self._lists_changes = self._draws.random() < 0.5
        self._releases = [self._release_of([])]
        self._clients = Clients(self._releases, seed)
        self.cluster = Shops(self._releases[0], directory / "data")

    def _release_of(self, edits: list[Edit], **mistakes: bool) -> Release:
        return Release(self._load(source_of(edits, lists_changes=self._lists_changes, **mistakes)), edits)

    def _happens(self, probability: float) -> bool:
        return self._draws.random() < probability

    async def deploy_next_release(self) -> None:
        previous = self._releases[-1]
        edit = next_edit(previous.edits, self._draws)
        print(edit)
        release = self._release_of([*previous.edits, edit])
        self._releases.append(release)
        backup = await self._backup() if self._happens(0.2) else None
        nodes = self._draws.sample(self.cluster.nodes, 3)
        if self._happens(0.2):
            await self._recover()
            if edit.kind not in REFACTORINGS:
                await self._forget_marker(nodes[0], release.edits)
            self.cluster.release = previous
            await self.cluster.start()

        async with self._clients.running(list(self.cluster.addrs.values())):
            if edit.kind == "refactor":
                error = await self._expect_rejection(nodes[0], release)
                release = release._replace(accept_code=re.findall(r'accept_code="(\w+)"', error)[0])
            elif edit.kind not in REFACTORINGS and self._happens(0.4):
                await self._forget_marker(nodes[0], release.edits)
            if self._happens(0.25):
                for node, one in [(nodes[0], release), (nodes[1], release), (nodes[0], previous), (nodes[1], previous)]:
                    await self._restart(node, one)
            for node in nodes:
                await self._restart(node, release)
            await self._activate()
            if self._happens(0.25):
                await self._restart(nodes[0], release)
            await self._clients.make_calls(10)
        await self._check_nodes()

        if backup is not None:
            await self._restore(*backup)
            await self._activate()
            await self._check_nodes()

    async def try_harmful_release(self) -> None:
        deploy = self._draws.choice([self.deploy_after_crash, self.deploy_to_canary])
        await deploy(self._draws.choice(HARMFUL))

    def _harmful_release(self, kind: str) -> Release:
        edits = self._releases[-1].edits
        print(kind)
        return self._release_of([*edits, harmful_edit(edits, kind)])

    async def _put_on(self, node: LoopNode[Any]) -> None:
        release = self._releases[-1]
        await node.raft.call(release.module.Shop.put, 0, 5, release.module.State.HELD, "plain")
        self._clients.model.put(release.edits, 0, 5, "held", "plain")

    async def deploy_after_crash(self, kind: str) -> int:
        """Every node that would replay a command with the harmful release refuses to start. Returns their number."""
        cluster = self.cluster
        index_before = (await cluster.wait_settled()).status.last_index
        await self._put_on(cluster[1])
        await compare_all(cluster)
        await asyncio.gather(*(node.kill(settle=False) for node in cluster.nodes))

        previous, cluster.release = cluster.release, self._harmful_release(kind)
        refused = 0
        for node in cluster.nodes:
            snapshot = inspect(self._directory / "data" / f"node-{node.id}", limit=0)["snapshot"]
            if snapshot["index"] <= index_before:
                await self._expect_rejection(node, cluster.release, r"`Shop\.items` differs")
                refused += 1

        cluster.release = previous
        await cluster.start()
        await self._check_nodes()
        return refused

    async def deploy_to_canary(self, kind: str) -> None:
        """The first node is held back, and its rollback gives it the majority's state."""
        cluster = self.cluster
        canary, *majority = self._draws.sample(cluster.nodes, 3)
        await compare_all(cluster)
        await canary.raft.snapshot()  # even if the stop finds no leader, nothing is replayed
        await canary.stop()
        previous, cluster.release = cluster.release, self._harmful_release(kind)
        await canary.start()

        await self._put_on(majority[0])
        await until(lambda: "state is invalid" in (canary.status.error or ""))
        await self._put_on(majority[1])
        shop = previous.module.Shop
        for node in majority:
            _, total = await node.raft.call(shop.progress)
            assert total == self._clients.model.total
        with pytest.raises(RaftError, match=r"Shop\.items"):
            await canary.raft.call(cluster.release.module.Shop.progress)

        await (canary.kill(settle=False) if self._happens(0.5) else canary.stop(settle=False))
        cluster.release = previous
        await canary.start()
        await compare_all(cluster)
        await canary.raft.acknowledge_replaced_states()
        await until(lambda: not any(node.status.error for node in cluster.nodes))
        await self._check_nodes()

    async def _stop(self, node: LoopNode[Any]) -> None:
        if node.is_running:
            await self._clients.make_calls(3)
            if self._happens(0.5):
                await compare_all(self.cluster)  # so that the checks have hashes to compare
            await (node.kill(settle=False) if self._happens(0.5) else node.stop(settle=False))

    async def _restart(self, node: LoopNode[Any], release: Release) -> None:
        await self._stop(node)
        self.cluster.release = release
        await node.start()
        assert [one.status.error for one in self.cluster.nodes] == [None] * 3
        assert "check failed" not in (node.status.code_notice or "")

    async def _forget_marker(self, node: LoopNode[Any], edits: list[Edit]) -> None:
        # Without its marker and its version, a backfill is just an unused method.
        raises_version = edits[-1].kind == "backfill" or self._happens(0.5)
        try:
            release = self._release_of(edits, is_marked=False, raises_version=raises_version)
        except TypeError as error:
            if not re.search("since=|def upgrade", str(error)):  # the class statement has noticed the mistake
                raise
        else:
            if node.is_running or self._would_replay(node):
                await self._expect_rejection(node, release)

    def _would_replay(self, node: LoopNode[Any]) -> bool:
        return has_uncovered_commands(self._directory / "data" / f"node-{node.id}", 0, None)

    async def _crash(self, node: LoopNode[Any]) -> None:
        """Leaves commands to replay, because otherwise an unmarked edit is a deployment with downtime."""
        while node.is_running:
            await self._clients.make_calls(3)
            await node.kill(settle=False)
            if not self._would_replay(node):
                await node.start()

    async def _expect_rejection(
        self, node: LoopNode[Any], release: Release, reason: str = "nothing was applied"
    ) -> str:
        await self._crash(node)
        files = [path for path in (self._directory / "data" / f"node-{node.id}").rglob("*") if path.is_file()]
        before = [path.stat().st_mtime_ns for path in files]
        self.cluster.release = release
        with pytest.raises(WrongDirectory, match=reason) as caught:
            await node.start()
        assert [path.stat().st_mtime_ns for path in files] == before
        return str(caught.value)

    async def _activate(self) -> None:
        async def is_activated() -> bool:
            leader = await self.cluster.wait_settled()
            try:
                await leader.raft.set_version(version_of(self._releases[-1].edits))
            except RaftError as error:
                # An election may start at any time.
                if (
                    error.retryable
                    or error.committed is None
                    or (isinstance(error, MembershipError) and "reach" in str(error))
                ):
                    return False
                raise
            return True

        await until(is_activated)

    async def _backup(self) -> tuple[Path, Model]:
        path = self._directory / f"{len(self._releases)}.backup"
        await self.cluster[1].raft.call(self._releases[-2].module.Shop.progress)
        await self.cluster[1].raft.backup(path)
        return path, copy.deepcopy(self._clients.model)

    async def _restore(self, backup: Path, model: Model) -> None:
        await asyncio.gather(*(node.kill(settle=False) for node in self.cluster.nodes))
        shutil.rmtree(self._directory / "data")
        peers = peer_list(self.cluster.addrs)
        answer(raftify_cli(self._directory, "snapshot", "restore", str(backup), "--peers", peers, "--into", "data"))
        self._clients.model = model
        await self.cluster.start()

    async def _recover(self) -> None:
        """Replaces the cluster by one that is built from the directories of a majority, and does not start it."""
        # Until a new or restored cluster has applied a command, its nodes may have recorded no release.
        name = f"recovery {len(self._releases)}"
        await self.cluster[1].raft.call(self._releases[-2].module.Shop.remind, name)
        self._clients.model.alarms.add(name)
        for node in self.cluster.nodes:
            await node.raft.read(timeout=TIMEOUT)

        await asyncio.gather(*(node.kill(settle=False) for node in self.cluster.nodes))
        (self._directory / "data").rename(self._directory / "lost")
        survivors = [f"lost/node-{node.id}" for node in self._draws.sample(self.cluster.nodes, 2)]
        peers = peer_list(self.cluster.addrs)
        answer(raftify_cli(self._directory, "recover", *survivors, "--peers", peers, "--into", "data", "--yes"))
        shutil.rmtree(self._directory / "lost")

    async def _check_nodes(self) -> None:
        edits = self._releases[-1].edits
        model = self._clients.model
        model.advance(edits, version_of(edits))
        for node in self.cluster.nodes:
            await node.raft.read(timeout=TIMEOUT)
            await until(lambda node=node: node.store.rung.keys() == model.alarms)
            shop = node.store
            names = self._releases[-1].choices("model", "tallies")
            assert (shop.raft.version, int(shop.total), node.status.error) == (model.version, model.total, None)
            assert {key: plain(item) for key, item in shop.items.items()} == model.items
            assert {key: plain(item) for key, item in shop.rows.items()} == model.items
            assert {
                (name, key): one.count for name in names for key, one in getattr(shop, name).items()
            } == model.tallies
            assert all(fee == fee_of(edits, "on_alarm", version) for version, fee in shop.rung.values())
            # `version show` now reports that the next release may drop the older versions.
            await until(lambda node=node: node.status.snapshot_index >= node.status.versions.since_index)
        assert await self.cluster.states_equal()


@pytest.mark.parametrize("seed", [1, pytest.param(106, marks=pytest.mark.deep)])
@pytest.mark.parametrize("releases", [3, pytest.param(10, marks=[pytest.mark.deep, pytest.mark.hangs_after(900)])])
async def test_each_release_is_rejected_or_agrees_with_the_model(
    load: Load, tmp_path: Path, seed: int, releases: int
) -> None:
    operator = Operator(load, tmp_path, seed)
    async with operator.cluster:
        for number in range(releases):
            await operator.deploy_next_release()
            if number >= 3 and number % 2:
                await operator.try_harmful_release()


@pytest.mark.deep
@pytest.mark.parametrize("kind", HARMFUL)
async def test_a_harmful_release_leaves_the_majoritys_data_right(load: Load, tmp_path: Path, kind: str) -> None:
    operator = Operator(load, tmp_path, seed=1)
    async with operator.cluster:
        assert await operator.deploy_after_crash(kind) == 3
        await operator.deploy_to_canary(kind)
