"""Seeded edits, restarts, rollbacks, crashes and restores of a datastore under load, compared with plain dicts."""

import asyncio
import random
import shutil
from collections import Counter
from contextlib import asynccontextmanager, suppress

import pytest

from raftify_ffi import RaftError, RaftServiceClient
from raftify_ffi.testing import Cluster
from support.harness import peer_list
from support.polling import TIMEOUT, until
from support.replicated.datastore_edits import ADDITIONS, RECIPES, RECORD_HEADS, Origin, Phase, Release, number_of
from support.replicated.datastore_writers import Writer, view
from support.running.cli_runner import answer, raftify_cli

EDITS = [
    *ADDITIONS,
    *RECIPES,
    "field",
    "hidden field",
    "none",
    "retire",
    "retire",
    "rename",
    "rename",
    "before",
    "body",
]
#: How many releases a rollback may go back.
MAX_ROLLBACK = 3


class Deployment:
    def __init__(self, directory, origin, seed):
        self.directory = directory
        self.random = random.Random(f"{origin} {seed}")
        self.releases = [Release(origin, self.random.choice(RECORD_HEADS))]
        #: No node or caller will run an earlier release again.
        self.oldest = 0
        self.running = dict.fromkeys((1, 2, 3), self.releases[0])
        self.cluster = Cluster(self._store, directory / "data", trailing_entries=0)
        self.writers = [Writer(name, seed, self.releases) for name in "abc"]
        #: The path of each backup, with the steps that had been acknowledged when it was requested.
        self.backups = []
        self._next = dict(self.running)
        self._tasks = []

    def _store(self, node_id):
        return self._next[node_id].module.Desk()

    # ---- the load ----------------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def load(self):
        stop = asyncio.Event()
        async with RaftServiceClient.connect(*self.cluster.addrs.values()) as client:
            self._tasks = [asyncio.create_task(self._keep_writing(writer, client, stop)) for writer in self.writers]
            try:
                await self.wait_for_writes()
                yield
                stop.set()
                await asyncio.gather(*self._tasks)
            finally:
                for task in self._tasks:
                    task.cancel()
                await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _keep_writing(self, writer, client, stop):
        rng = random.Random(self.random.random())
        while not stop.is_set():
            node = rng.choice(self.cluster.nodes)
            if node.is_running and rng.random() < 0.5:
                caller, release = node.raft, self.running[node.id]
            else:
                caller, release = client, rng.choice(self.releases[self.oldest :])

            if (choice := rng.random()) < 0.2:
                await writer.read(caller, release)
            elif choice < 0.3:
                await writer.read_accounts(caller, release)
            else:
                await writer.write(caller, release, self.oldest, client)
            await asyncio.sleep(0.005)

    async def wait_for_writes(self):
        def counts():
            for task in filter(asyncio.Task.done, self._tasks):
                task.result()
            return [writer.outcomes["acknowledged"] for writer in self.writers]

        before = counts()
        await until(lambda: all(now >= then + 4 for now, then in zip(counts(), before)))

    # ---- what an operator does ---------------------------------------------------------------------------------------

    async def start(self, node, release):
        self._next[node.id] = release
        await node.start()
        self.running[node.id] = release

    async def restart(self, node, release):
        await self.random.choice([node.stop, node.kill])()
        await self.start(node, release)
        await node.raft.wait_for(ready=True, timeout=TIMEOUT)
        await self.wait_for_writes()

    async def lead(self, node):
        while (leader := await self.cluster.wait_for_leader()) is not node:
            with suppress(RaftError):  # an election may intervene
                await leader.raft.transfer_leader(node.id)
        await self.wait_for_writes()

    async def try_release(self, edit):
        """Restarts a follower with a new release, and transfers the leadership there, and sometimes back."""
        self.releases.append(self.releases[-1].edited(edit, self.random))
        leader = await self.cluster.wait_for_leader()
        follower = self.random.choice([node for node in self.cluster.nodes if node is not leader])
        await self.restart(follower, self.releases[-1])
        await self.lead(follower)
        if self.random.random() < 0.5:
            await self.lead(leader)

    async def finish_phase(self, edit):
        """Prepares the next phase of a recipe. Afterwards, neither the earlier releases nor their backups work."""
        await self.roll_out()
        newest = self.releases[-1]
        self.oldest = newest.number
        await self.wait_for_writes()  # calls of earlier releases have ended
        if newest.phases[edit] is Phase.ADDED:
            await self.cluster.call(newest.module.Desk.backfill)
        self.backups.clear()
        await self.back_up()

    async def roll_out(self, release=None):
        release = release or self.releases[-1]
        for node in self.random.sample(self.cluster.nodes, 3):
            if self.running[node.id] is not release:
                await self.restart(node, release)

    async def convert(self):
        self.releases.append(self.releases[0].edited("body", self.random))
        await self.roll_out()
        await (await self.cluster.wait_for_leader()).raft.set_version(2, timeout=TIMEOUT)
        self.oldest = 1
        await self.wait_for_writes()
        await self.snapshot_all()  # `before=` can then be removed

    async def roll_back(self):
        await self.roll_out(self._any_release())

    async def crash(self):
        await self.restart(self.random.choice(self.cluster.nodes), self._any_release())

    async def crash_all(self):
        await asyncio.gather(*(node.kill() for node in self.cluster.nodes))
        await asyncio.gather(*(self.start(node, self._any_release()) for node in self.cluster.nodes))
        await self.wait_for_writes()

    async def transfer(self):
        await self.lead(self.random.choice(self.cluster.nodes))

    async def snapshot_all(self):
        for node in self.cluster.nodes:
            if node.is_running:
                await node.raft.snapshot()

    async def install_snapshot(self):
        node = self.random.choice(self.cluster.nodes)
        await node.stop()
        await self.wait_for_writes()
        await self.snapshot_all()
        await self.start(node, self._any_release())
        await node.raft.wait_for(ready=True, timeout=TIMEOUT)

    async def back_up(self):
        path = self.directory / f"backup-{self.random.getrandbits(32)}"
        steps = [writer.last_step for writer in self.writers]
        node = self.random.choice(self.cluster.nodes)
        await node.raft.read(timeout=TIMEOUT)
        await node.raft.backup(path)
        self.backups.append((path, steps))

    async def restore(self):
        """Replaces the cluster by a new one from any backup, with the newest release."""
        path, acknowledged = self.random.choice(self.backups)
        self.backups.clear()
        await asyncio.gather(*(node.kill() for node in self.cluster.nodes))
        shutil.rmtree(self.directory / "data")
        arguments = "snapshot", "restore", str(path), "--peers", peer_list(self.cluster.addrs), "--into", "data"
        answer(await asyncio.to_thread(raftify_cli, self.directory, *arguments))

        self.oldest = self.releases[-1].number
        await asyncio.gather(*(self.start(node, self.releases[-1]) for node in self.cluster.nodes))
        steps, _, _ = await self.cluster.call(self.releases[-1].module.Desk.contents)
        for writer, step in zip(self.writers, acknowledged):
            assert steps[writer.name] >= step
            writer.rewind(steps[writer.name])

    def _any_release(self):
        return self.random.choice(self.releases[self.oldest :][-MAX_ROLLBACK - 1 :])

    # ---- checks ------------------------------------------------------------------------------------------------------

    async def assert_equal_digests(self):
        await self.cluster.settle()
        verification = await self.cluster.leader.raft.verify(timeout=TIMEOUT)
        assert (verification.differences, len(verification.last.compared)) == ((), 3)

    async def assert_matches_model(self):
        """Every node must run the newest release."""
        newest = self.releases[-1]
        names = newest.names("field", "detail")
        items = {key: view(row, names, newest) for writer in self.writers for key, row in writer.model.items.items()}
        others = {name: self.writers[0].model.others.get(name, number_of(name)) for name in newest.names("setting")}
        for name in newest.names("table"):
            others[name] = {key: row for one in self.writers for key, row in one.model.others.get(name, {}).items()}

        for node in self.cluster.nodes:
            steps, found, found_others = await node.raft.call(newest.module.Desk.contents)
            assert steps == {writer.name: writer.last_step for writer in self.writers}
            assert {key: view(row, names, newest) for key, row in found.items()} == items
            assert found_others == others
            for writer in self.writers:
                assert await node.raft.call(newest.module.Desk.balances, writer.name) == writer.model.balances()
        await self.assert_equal_digests()


async def deploy(directory, origin, seed, edits, faults_per_edit):
    deployment = Deployment(directory, origin, seed)
    rng = deployment.random
    faults = ["roll_out", "roll_back", "crash", "crash_all", "transfer", "snapshot_all", "install_snapshot", "back_up"]

    async def try_with_faults(edit):
        await deployment.try_release(edit)
        for fault in rng.sample(faults, faults_per_edit):
            print(f"release {deployment.releases[-1].number} ({edit}): {fault}")
            await getattr(deployment, fault)()

    async with deployment.cluster:
        async with deployment.load():
            if origin is Origin.CONVERTED:
                await deployment.convert()
            await deployment.back_up()

        for half in (edits[: len(edits) // 2], edits[len(edits) // 2 :]):
            async with deployment.load():
                for edit in half:
                    await try_with_faults(edit)
                    while edit in RECIPES and deployment.releases[-1].phases[edit] < RECIPES[edit].last_phase:
                        await deployment.finish_phase(edit)
                        await try_with_faults(edit)
            await deployment.assert_equal_digests()  # while releases are mixed

            async with deployment.load():
                await deployment.roll_out()
            await deployment.assert_matches_model()

            if deployment.backups:
                await deployment.restore()
                await deployment.assert_matches_model()
    print(sum((writer.outcomes for writer in deployment.writers), Counter()))


async def test_no_acknowledged_value_changes_while_fields_and_values_are_added_and_renamed(tmp_path):
    await deploy(tmp_path, Origin.FOUNDED, 0, ["field", "hidden field", "rename", "status"], faults_per_edit=1)


@pytest.mark.deep
@pytest.mark.hangs_after(600)
@pytest.mark.parametrize("origin", Origin, ids=lambda origin: origin.name.lower())
@pytest.mark.parametrize("seed", [0])
async def test_no_acknowledged_value_changes_through_edits_and_faults(tmp_path, origin, seed):
    edits = random.Random(f"{origin} {seed}").sample(EDITS, len(EDITS))
    await deploy(tmp_path, origin, seed, edits, faults_per_edit=2)
