"""One simulated run: its random profile, its clients, and the faults that are injected into it."""

import asyncio
import hashlib
import random
from collections.abc import Callable

from raftify_ffi import InvalidArgument, RaftError, Refused, kit
from raftify_ffi.kit._common.library_format import OLDER_RELEASE

from .cluster import Cluster
from .loop import Process, VirtualLoop
from .network import RETRY_S, Link, SimulatedCaller
from .profile import Profile
from .snapshots import SlowSnapshot

#: The time within which a cancelled call must end: it may wait one second each for a few releases.
CANCEL_GRACE_S = 4.0
FORMAT_WITH_ALL_COMMANDS = 3


class Client(Process):
    """An application process with its own connection and kit."""

    def __init__(self, world: World, name: str) -> None:
        super().__init__(world.loop, name)
        self.link = Link(world.cluster, self)
        self.shared = kit.on(SimulatedCaller(self.link))
        self.is_killed = False
        #: The calls that the simulator may cancel.
        self.calls: list[asyncio.Task] = []
        #: The start, the end and the kind (outage or not) of everything that has disturbed this client.
        self.disruptions: list[tuple[float, float, bool]] = []

    def was_disturbed_since(self, time: float) -> bool:
        return any(end > time for _, end, _ in self.disruptions)


class World:
    def __init__(self, loop: VirtualLoop, profile: Profile, *, is_verbose: bool) -> None:
        self.loop, self.random, self._is_verbose = loop, random.Random(profile.seed), is_verbose
        self.profile = profile
        #: The conditions that must hold once the cluster is idle.
        self.settled: list[Callable[[], bool]] = []
        self.digest = hashlib.sha256()
        #: Runs the network and the faults. It is never paused.
        self.outside = Process(loop, "network")
        self.is_healed = False
        self.clients: list[Client] = []
        self.snapshots: list[asyncio.Task] = []
        self.cluster = Cluster(self)
        self.trace("%s", self.profile)

    @property
    def now(self) -> float:
        return self.loop.now

    def trace(self, text: str, *facts: object) -> None:
        self.digest.update(self.now.hex().encode())
        if self._is_verbose:
            print(f"{self.now:.6f} {text % facts}")

    def new_client(self) -> Client:
        self.clients.append(client := Client(self, f"client {len(self.clients)}"))
        return client

    @property
    def live_clients(self) -> list[Client]:
        return [client for client in self.clients if not client.is_killed]

    async def think(self, most: float) -> None:
        """Sleeps for a random time, which is often none at all."""
        await asyncio.sleep(self.random.choice([0, most / 10, most, most]) * self.random.random())

    async def attempt(self, client: Client, call) -> None:
        """Runs a coroutine that the simulator may cancel, and that may fail as calls to a cluster do."""
        client.calls.append(task := asyncio.ensure_future(call))
        format = self.cluster.format
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:  # the call continues without its caller
            task.add_done_callback(lambda _: self._check_outcome(client, task, format))
            raise
        finally:
            client.calls.remove(task)
        self._check_outcome(client, task, format)

    def _check_outcome(self, client: Client, task: asyncio.Task, format: int) -> None:
        error = None if task.cancelled() else task.exception()
        if error is not None:
            self.trace("%s gets %r", client.name, error)
            if isinstance(error, Refused) and error.code == OLDER_RELEASE and format < FORMAT_WITH_ALL_COMMANDS:
                return
            if not isinstance(error, RaftError) or isinstance(error, (InvalidArgument, Refused)):
                raise error

    def cancel(self, client: Client, task: asyncio.Task) -> None:
        self.trace("%s cancels a call", client.name)
        if task.cancel():
            client.call_later(CANCEL_GRACE_S, self._check_cancelled, client, task, self.now)

    def _check_cancelled(self, client: Client, task: asyncio.Task, cancelled_at: float) -> None:
        if client.resumed_at < cancelled_at:
            assert task.done(), f"{client.name} has swallowed a cancellation: {task}"

    # ---- what clients may rely on

    def record_disruption(self, process: Process, seconds: float, *, is_outage: bool) -> None:
        process.disruptions.append((self.now, self.now + seconds, is_outage))

    def may_lose_lease(self, client: Client, ttl: float, since: float) -> bool:
        """Returns whether the documentation allows the loss of a lease with this TTL, at some time since `since`."""
        round_trip = 2 * self.profile.max_latency
        recent = [one for one in client.disruptions if one[1] > since - 2 * ttl]
        if not recent:
            return round_trip > ttl / 3
        (start, end, is_outage), *others = recent
        recovery = 2 * (round_trip + RETRY_S)
        return bool(others) or not is_outage or recovery > 0.3 * ttl or end - start + recovery > 0.75 * ttl

    def check_expiry(self, client: Client, ttl: float, what: object) -> None:
        """Checks that a lease expires only if its client could neither renew nor release it."""
        since = self.now - 10 * ttl - 10  # the cluster may notice an expiry late
        is_excused = client.is_killed or client.was_disturbed_since(since) or self.profile.has("pause_node")
        assert is_excused or self.may_lose_lease(client, ttl, since), f"{what} was neither renewed nor released"

    # ---- faults

    def after_reply(self, process: Process) -> None:
        calls = getattr(process, "calls", None)
        if calls and not self.is_healed and self.random.random() < self.profile.cancel_chance:
            self.loop.after_turns(self.random.randrange(6), self.cancel, process, self.random.choice(calls))

    def after_entry(self) -> None:
        self.check_sizes()
        if not self.is_healed and self.random.random() < self.profile.depose_chance:
            self._outage(self.random.uniform(0, 0.05))

    def check_sizes(self) -> None:
        """The first node has counted every change, and the second has recounted its entries at each restore."""
        counted, recounted = (node.machine.state_size() for node in self.cluster.nodes)
        assert counted == recounted, f"the state's size is {counted}, but {recounted} after a recount"

    def _outage(self, seconds: float) -> None:
        if self.cluster.leader is not None:
            self.trace("no leader for %.3f s", seconds)
            for client in self.clients:
                self.record_disruption(client, seconds, is_outage=True)
            self.cluster.depose()
            self.outside.call_later(seconds, self.cluster.elect)

    async def inject_faults(self, start_client) -> None:
        """Disturbs the run for its duration, then heals everything. `start_client` replaces a killed client."""
        begun = self.now
        self.outside.call_later(self.profile.upgrade_at, self.cluster.upgrade)
        calm_at = end = begun + self.profile.duration
        self.snapshots = [self.outside.spawn(self._snapshot(*times)) for times in self.profile.snapshots]
        for at, kind, number, seconds in self.profile.faults:
            await asyncio.sleep(begun + at - self.now)
            clients = self.live_clients
            self.inject(kind, clients[number % len(clients)], seconds, start_client)
            calm_at = max(calm_at, self.now + seconds, self.cluster.full_until)
        await asyncio.sleep(end - self.now)
        self.is_healed = True
        await asyncio.sleep(calm_at - self.now + 0.1)

    async def _snapshot(self, at: float, seconds: float) -> None:
        await asyncio.sleep(at)
        snapshot = SlowSnapshot(self)
        await asyncio.sleep(seconds)
        snapshot.finish()

    def inject(self, fault: str, client: Client, seconds: float, start_client=None) -> None:
        self.trace("fault: %s, %s, %.3f s", fault, client.name, seconds)
        if fault in ("election", "outage"):
            self._outage(seconds if fault == "outage" else seconds / 20)
        elif fault == "cut" and not client.link.is_cut:
            client.link.is_cut = True
            self.record_disruption(client, seconds, is_outage=True)
            self.outside.call_later(seconds, setattr, client.link, "is_cut", False)
        elif fault == "deny":
            client.link.denied_until = max(client.link.denied_until, self.now + seconds)
            self.record_disruption(client, seconds, is_outage=False)
        elif fault == "quota" and self.cluster.format >= 2:
            self.cluster.full_until = max(self.cluster.full_until, self.now + 2 * seconds)
        elif fault == "repair" and self.cluster.leader is not None:
            self.cluster.replace_state(is_repair=self.random.random() < 0.7)
        elif fault == "pause" and not client.is_paused:
            client.is_paused = True
            self.record_disruption(client, seconds, is_outage=False)
            self.outside.call_later(seconds, lambda: client.is_killed or client.resume())
        elif fault == "pause_node" and not (node := self.random.choice(self.cluster.nodes)).is_paused:
            node.is_paused = True
            self.outside.call_later(seconds, node.resume)
        elif fault == "kill" and self.cluster.leader is not None:
            client.is_paused = client.is_killed = True
            start_client(self.new_client())
        elif fault == "cancel" and client.calls:
            client.call_later(0, self.cancel, client, self.random.choice(client.calls))
        elif fault == "clock":
            self.cluster.clock_skew = self.random.choice([-3600, 0, 3600])

    async def eventually(self, is_true, seconds: float, promise: str) -> None:
        deadline = self.now + seconds
        while not is_true():
            assert self.now < deadline, f"not within {seconds:g} s: {promise}"
            await asyncio.sleep(0.5)
