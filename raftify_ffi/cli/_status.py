"""The state of a whole cluster: what its nodes answer, whether it is healthy, and what to do if not."""

import asyncio
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

lazy from rich.text import Text

from .._errors import PermissionDenied, TlsError
from .._model.quota import quota_usage, quota_warning
from .._model.status import PeerStatus, QuotaStatus, Role, not_joined
from .._model.store_kind import STORE_MISMATCH_ADVICE
from . import _differences, _render
from ._cluster import CONNECTION_LIMIT_ADVICE, split_addrs
from ._exit import CliError, ExitCode, code_of, one_line
from ._expiry import expiries
from ._node_status import NodeStatus, node_status

#: The seconds after which a silent member no longer counts as up. A process that is stopped keeps
#: its connections, so these alone do not show it.
MAX_SILENCE_S: Final = 5.0
#: An address that took so many seconds to give no answer has not refused: it was silent.
MIN_UNRESPONSIVE_S: Final = 0.2
#: The number of seconds after which an unreachable voter should be replaced.
REPLACE_AFTER_S: Final = 600.0
_POLL_INTERVAL_S: Final = 0.1
_RECOVER_HINT: Final = "start the missing voters; if their data is permanently lost, see: raftify_cli recover --help"


class Advice(NamedTuple):
    """What should be done about a member, and the commands that do it."""

    reason: str
    commands: tuple[str, ...]

    def __str__(self) -> str:
        return f"{self.reason}: {', or: '.join(self.commands)}" if self.commands else self.reason


class Verdict(NamedTuple):
    healthy: bool
    #: The counts, in one short sentence.
    summary: str
    #: The reasons for what is wrong, the most telling first.
    reasons: list[str]


@dataclass(frozen=True)
class View:
    """The answers of all addresses: for each its status, or the reason why there is none."""

    answers: dict[str, NodeStatus | CliError]
    #: The seconds since each silent address was asked, when the leader gave its answer.
    asked: Mapping[str, float] = field(default_factory=dict)
    #: Member ids by address, from an earlier poll. They are used when no node reports them now.
    known: Mapping[str, int] = field(default_factory=dict)
    #: The members that did not catch up with the leader in time, each with a description.
    behind: Mapping[int, str] = field(default_factory=dict)
    #: The addresses that gave no status because of a credential, ours or theirs. Something is running there.
    rejecting: Collection[str] = ()

    @property
    def statuses(self) -> list[NodeStatus]:
        return [answer for answer in self.answers.values() if not isinstance(answer, CliError)]

    def failures(self) -> dict[str, str]:
        return {addr: answer.message for addr, answer in self.answers.items() if isinstance(answer, CliError)}

    def ids(self) -> dict[str, int]:
        """Returns the ids of the members by their addresses, as the nodes that answer know them."""
        own = {status.addr: status.node_id for status in self.statuses}
        members = [status for status in self.statuses if status.role != Role.WAITING]
        peers = (status.peers for status in members or self.statuses)
        named = {peer.addr: node for known in peers for node, peer in known.items() if peer.addr}
        return {**own, **named} or dict(self.known)

    def reasons(self) -> list[str]:
        """Returns the reasons why nodes have failed, or do not answer."""
        errors = [f"node {status.node_id}: {status.error}" for status in self.statuses if status.error]
        return [*errors, *self.failures().values()]

    def refused(self) -> dict[int, str]:
        """Returns the members that other members refuse, and why."""
        found: dict[int, str] = {}
        for status in self.statuses:
            for node, peer in status.peers.items():
                if reason := peer.refused:
                    found.setdefault(node, reason if reason.startswith(f"node {node} ") else f"node {node}: {reason}")
        return found

    def _connection_errors(self) -> list[str]:
        """Returns why nodes cannot connect to members that are known to be running."""
        running = {status.node_id for status in self.statuses if status.role != Role.STOPPED}
        return [
            f"node {node} is running, but node {status.node_id} cannot connect to it "
            f"({peer.connection_error}); check the address and the network"
            for status in self.statuses
            for node, peer in status.peers.items()
            if peer.connection_error and node in running
        ]

    def held_up(self) -> str:
        """Returns what a pending version of the state machine is waiting for, or an empty string if there is none."""
        newest = self.newest()
        if newest is None or newest.versions is None:
            return ""
        if failed := sorted(one.node_id for one in self.statuses if one.versions and one.versions.refused):
            return (
                f"the upgrade to version {newest.versions.in_force} failed on {_differences.nodes(failed)}, so deploy "
                f"a fix, and run `raftify_cli version set {newest.addr} {newest.versions.in_force}`"
            )

        following, known = newest.versions.in_force + 1, newest.versions.known
        late = [node for node in newest.members if following not in known.get(node, ())]
        if late == newest.members:
            return ""
        if late:
            return f"version {following} is waiting for the new application on {_differences.nodes(late)}"
        if self.switch_blockers():
            return ""  # `advice` says what the SQL cluster is waiting for
        return (
            f"version {following} is on every member, but is not active yet: activate it with "
            f"`raftify_cli version set {newest.addr} {following}`"
        )

    def mixture(self) -> str:
        """Returns which members run which language, and what to do. Returns an empty text if it is the
        same everywhere."""
        newest = self.newest()
        if newest is None or not newest.languages:
            return ""
        return f"{newest.languages}, which may compute different results; run the same version on every node"

    def leader_id(self) -> int | None:
        newest = self.newest()
        return None if newest is None else newest.leader_id

    def quota(self) -> QuotaStatus | None:
        newest = self.newest()
        return None if newest is None else newest.quota

    def quota_warning(self) -> str:
        """Returns a warning if the state is close to its quota, and otherwise an empty string."""
        newest, quota = self.newest(), self.quota()
        if newest is None or quota is None:
            return ""
        return quota_warning(quota.size, quota.limit, quota.enforced, newest.addr)

    def disk_warning(self) -> str:
        """Returns a warning if a disk will reject writes before the quota does, as one that is shared can."""
        quota = self.quota()
        if quota is None or quota.limit is None:
            return ""
        # New data takes room in the database or the log, and in two snapshots.
        wanted = 3 * min(quota.limit - quota.size, quota.size // 4)
        disks = {status.node_id: status.disk for status in self.statuses if status.disk}
        if not (low := sorted(node for node, disk in disks.items() if disk.room < wanted)):
            return ""
        return (
            f"{_differences.nodes(low)} will run out of disk space before the state reaches its quota, so enlarge the "
            "disk, or free space on it"
        )

    def clock_warning(self) -> str:
        """Returns a warning if the log's time is ahead of a node's clock, and otherwise an empty string."""
        ahead = {status.node_id: status.log_time_ahead for status in self.statuses if status.log_time_ahead is not None}
        if not ahead:
            return ""
        return (
            f"the log's time is {max(ahead.values())} s ahead of the clock of {_differences.nodes(sorted(ahead))}, so "
            "correct the nodes' clocks. The log's time then runs at half speed until they meet, and meanwhile you "
            "should restore archives by index"
        )

    def switch_blockers(self) -> list[str]:
        """Returns why members keep an SQL cluster from switching to pages. Members with the same reason share a text."""
        nodes: dict[str, list[int]] = {}
        for status in sorted(self.statuses, key=lambda status: status.node_id):
            if status.switch_blocker:
                nodes.setdefault(status.switch_blocker, []).append(status.node_id)
        return [f"{_differences.nodes(ids)}: {text}" for text, ids in nodes.items()]

    def release_of(self, node: int | None) -> str | None:
        """Returns the release that the other members last saw on a node."""
        if node is None:
            return None
        peers = (status.peers[node] for status in self.statuses if node in status.peers)
        return next((peer.release for peer in peers if peer.release), None)

    def is_full(self) -> bool:
        """Returns whether the cluster rejects writes because of the quota."""
        quota = self.quota()
        if quota is None or quota.limit is None:
            return False
        return quota.enforced and quota.size >= quota.limit

    def first_failure(self) -> CliError:
        failures = (answer for answer in self.answers.values() if isinstance(answer, CliError))
        return next(failures, CliError("no node answers", ExitCode.NO_CONNECTION))

    def newest(self) -> NodeStatus | None:
        """Returns the answer with the highest term, and among these the leader's if there is one.
        It describes the cluster best."""

        def rank(status: NodeStatus) -> tuple[int, ...]:
            is_member = status.role not in (Role.REMOVED, Role.WAITING)
            return is_member, status.term, status.is_leader, _hears_leader(status), status.commit_index

        return max(self.statuses, key=rank, default=None)

    def member_status(self) -> NodeStatus:
        """Like `newest`, but raises `CliError` unless a member has answered."""
        newest = self.newest()
        if newest is None:
            raise self.first_failure()
        if newest.role == Role.WAITING:
            raise CliError(not_joined(newest.node_id, newest.addr), ExitCode.UNHEALTHY)
        return newest

    def members_only(self) -> View:
        """Returns the view without the addresses that belong to no member, such as that of a replaced machine.
        Only a leader's list of members is trusted for this. A node that waits to be added is kept."""
        leader = self.newest()
        if leader is None or not leader.is_leader:
            return self
        members = {peer.addr: node for node, peer in leader.peers.items()}
        members[leader.addr] = leader.node_id

        def counts(status: NodeStatus) -> bool:
            waits_to_be_added = status.role == Role.WAITING and bool(status.error)
            return waits_to_be_added or members.get(status.addr) == status.node_id

        kept = {
            addr: one
            for addr, one in self.answers.items()
            if addr in members or (isinstance(one, NodeStatus) and counts(one))
        }
        return replace(self, answers=kept)

    def short_of(self, index: int) -> dict[int, str]:
        """Returns the running members that have not applied the log up to `index`, each with a description."""
        found: dict[int, str] = {}
        statuses = {status.node_id: status for status in self.statuses}
        for node, status in statuses.items():
            stored, applied = status.last_index, status.applied_index
            if stored < index:
                found[node] = f"node {node} has not caught up: its log ends at index {stored} of {index}"
            elif status.commit_index < index:
                found[node] = f"node {node} has not caught up: it has committed index {status.commit_index} of {index}"
            elif applied < index:
                found[node] = f"node {node} is slow or stuck in apply: it has applied index {applied} of {index}"
        newest = self.newest()
        for node, peer in newest.peers.items() if newest else ():
            matched = peer.match_index
            if node not in statuses and self._hears(peer) and matched is not None and matched < index:
                found[node] = f"node {node} has not caught up: its log ends at index {matched} of {index}"
        return found

    def _hears(self, peer: PeerStatus) -> bool:
        """Returns whether a node hears from that member. If the member was silent when it was
        asked from here, the node must have heard from it since."""
        limit = self.asked.get(peer.addr, MAX_SILENCE_S)
        return peer.connected and (peer.last_seen or 0.0) < limit

    def up(self) -> set[int]:
        """Returns the voters that take part."""
        newest = self.newest()
        if newest is None:
            return set()
        up = {status.node_id for status in self.statuses if status.role in (Role.LEADER, Role.FOLLOWER)}
        full = {addr for addr, reason in self.failures().items() if CONNECTION_LIMIT_ADVICE in reason}
        for node, peer in newest.peers.items():
            is_heard_by_leader = newest.is_leader and self._hears(peer)
            only_refuses_clients = peer.addr in full and peer.connected
            if is_heard_by_leader or only_refuses_clients:
                up.add(node)
        if (leader := self._leader_out_of_reach()) is not None:
            views = (status.peers[leader] for status in self.statuses if leader in status.peers)
            if any(map(self._hears, views)):
                up.add(leader)
        return up & (set(newest.voters) - self._waiting())

    def _leader_out_of_reach(self) -> int | None:
        """Returns a leader that has not answered, but that a member hears from. Only a leader knows which voters are
        up, and by default it steps down without a majority."""
        newest = self.newest()
        if newest is None or newest.is_leader:
            return None
        answering = {status.node_id for status in self.statuses}
        followed = (status.leader_id for status in self.statuses if _hears_leader(status))
        return next((leader for leader in followed if leader not in answering), None)

    def _running_out_of_reach(self) -> set[int]:
        """Returns the members that have not answered, but are evidently running."""
        rejecting = {node for addr, node in self.ids().items() if addr in self.rejecting}
        heard = {node for status in self.statuses for node, peer in status.peers.items() if _is_heard(peer)}
        return (rejecting | heard) - {status.node_id for status in self.statuses}

    def _waiting(self) -> set[int]:
        """Returns the nodes that have nothing of a cluster yet. The leader hears from such a voter, too, but it
        is of no use to a majority."""
        return {status.node_id for status in self.statuses if status.role == Role.WAITING}

    def verdict(self) -> Verdict:
        """Returns whether the cluster is healthy, and why."""
        members = self.members_only()
        verdict = members.verdict_of_all()
        warnings = [*members._slow_member_warnings(), *members._plaintext_warnings()]
        verdict = verdict._replace(summary="; ".join([verdict.summary, *warnings]))
        if ignored := [addr for addr in self.answers if addr not in members.answers]:
            return verdict._replace(summary=f"{verdict.summary}; ignored, not a member: {', '.join(ignored)}")
        return verdict

    def _slow_member_warnings(self) -> list[str]:
        slow = {member.node_id: member for status in self.statuses for member in status.slow_members}
        return [f"warning: {slow[node]}" for node in sorted(slow)]

    def _plaintext_warnings(self) -> list[str]:
        nodes = sorted({status.node_id for status in self.statuses if status.security == "secret_or_plaintext"})
        if not nodes:
            return []
        return [
            f"warning: callers without a credential still have all rights on {_differences.nodes(nodes)}, so remove "
            "the setting insecure (RAFTIFY_INSECURE) once every node has the secret and every client a token"
        ]

    def verdict_of_all(self) -> Verdict:
        """Like `verdict`, but counts every address as a member."""
        newest = self.newest()
        if newest is None:
            return Verdict(False, "no node answers", list(self.failures().values()))
        voters, up = set(newest.voters), self.up()
        majority = len(voters) // 2 + 1
        counted = f"{len(up)}/{len(voters)} voters up"
        missing = list(self.failures().values())
        # An outvoted node's error follows from a difference, so it comes after that.
        holds = [f"node {status.node_id}: {status.error}" for status in self.statuses if status.outvoted]
        errors = [reason for reason in self.reasons() if reason not in missing and reason not in holds]
        refused = list(self.refused().values())[:1]
        diverged = (
            *_differences.failed_repairs(self.statuses),
            *_differences.known(newest),
            *_differences.replaced(self.statuses),
            *holds,
        )
        # A node that is rejected for its store only reports that it is waiting to be added.
        mismatch = [reason for reason in refused if STORE_MISMATCH_ADVICE in reason]
        errors, refused = [*mismatch, *errors], [] if mismatch else refused
        wrong = [reason for reason in (*errors, *diverged, *refused, *missing, *self.behind.values()) if reason]
        if not voters:
            node = f"{newest.node_id} {newest.addr}"
            advice = f"call raft.join() in its program, or run: raftify_cli member add MEMBER-ADDR {node}"
            return Verdict(False, f"node {newest.node_id} is waiting to join a cluster", wrong or [advice])
        if newest.leader_id is None:
            # Candidates do not count as up, because a majority cannot rely on them. They are running, though, so
            # they count as answering.
            answering = voters & {s.node_id for s in self.statuses if s.role != Role.STOPPED}
            counted = f"{len(answering)}/{len(voters)} voters answer"
            wrong += self._connection_errors()
            running = sorted(voters & self._running_out_of_reach())
            if running and not self._lacks_majority():
                effect = f" on the nodes that answer, but there may be one on {_differences.nodes(running)}"
            else:
                effect = ", so calls wait or fail"
            return Verdict(False, f"no leader in term {newest.term}{effect}; {counted}", wrong)
        if len(up) < majority and (leader := self._leader_out_of_reach()) is not None:
            summary = f"at least {counted}; node {leader} was the leader moments ago, but does not answer from here"
            return Verdict(False, summary, wrong)
        if len(up) < majority:
            return Verdict(False, f"{counted}: no majority, nothing can be committed", wrong)
        # A voter that is behind or reports an error cannot be relied on when another one fails.
        sound = up - self.behind.keys() - {status.node_id for status in self.statuses if status.error}
        if sound != up:
            counted += f", {len(sound)} healthy"
        if (spare := len(sound) - majority) >= 0:
            counted += f", tolerates {spare} {'failure' if spare == 1 else 'failures'}"
        wrong += self._alarms() + self._failing_tasks()
        wrong += self._overload()
        if self.is_full():
            wrong.append(self.quota_warning())
        expired, expiring = expiries(self.statuses, time.time())
        wrong += expired
        if wrong or len(up) < len(voters):
            wrong += self._connection_errors()
            if spare >= 0:  # a full state or an alarm of the store may stop writes
                counted += f"; the cluster still serves {'reads' if self.is_full() or self._alarms() else 'requests'}"
            return Verdict(False, counted, [*wrong, *expiring, *filter(None, [self.clock_warning()])])
        leads = f"leader {newest.leader_id}, term {newest.term}"
        changes = [f"node {one.node_id}: {one.code_notice}" for one in self.statuses if one.code_notice]
        notes = (counted, leads, self.held_up(), self.mixture(), _differences.unchecked(newest), *changes[:1])
        warnings = (
            f"warning: {text}"
            for text in (self.quota_warning() or self.disk_warning(), self.clock_warning(), *expiring)
            if text
        )
        return Verdict(True, "; ".join(filter(None, (*notes, *warnings))), [])

    def judge(self) -> tuple[bool, str]:
        """Returns whether the cluster is healthy, and the sentence that says why."""
        healthy, summary, reasons = self.verdict()
        # An alarm may be the cause of the first reason, as a pinned write-ahead log is for a full disk.
        shown = dict.fromkeys(
            [*reasons[:1], *self._alarms()[:1], *self.members_only()._overload(), *self.members_only()._failing_tasks()]
        )
        return healthy, "; ".join([summary, *shown, *self.hints()])

    def _alarms(self) -> list[str]:
        return [status.store_alarm for status in self.statuses if status.store_alarm]

    def _overload(self) -> list[str]:
        nodes = sorted(status.node_id for status in self.statuses if status.sustained_overload)
        if not nodes:
            return []
        return [
            f"the cluster is overloaded, and rejects some calls on {_differences.nodes(nodes)}; send fewer or "
            "cheaper calls, since a restart does not help"
        ]

    def _failing_tasks(self) -> list[str]:
        """Describes each background task that keeps failing, with the reason of the first node on which it does."""
        reasons: dict[str, dict[int, str]] = {}
        for status in self.statuses:
            for task in status.failing_tasks:
                reasons.setdefault(task.name, {})[status.node_id] = task.reason
        return [
            f"the background task {name} keeps failing on {_differences.nodes(sorted(nodes))}: {nodes[min(nodes)]}"
            for name, nodes in reasons.items()
        ]

    def _lacks_majority(self) -> bool:
        """Returns whether a cluster exists, and too few of its voters run with their data to elect a leader."""
        newest = self.newest()
        if newest is None or newest.role in (Role.WAITING, Role.REMOVED):
            return False
        if self._leader_out_of_reach() is not None:
            return False
        candidates = {status.node_id for status in self.statuses if status.role == Role.CANDIDATE}
        voters = set(newest.voters)
        return 2 * len(voters & (self.up() | candidates | self._running_out_of_reach())) <= len(voters)

    def hints(self) -> list[str]:
        """Returns what to do without a majority, while it is too early to tell whether it is lost."""
        newest = self.newest()
        if newest is not None and newest.role == Role.WAITING:
            return self._network_hints()
        if not self._lacks_majority():
            return []
        return self._network_hints() + ([] if self.advice() else [_RECOVER_HINT])

    def _network_hints(self) -> list[str]:
        """Returns why nodes cannot connect to members that this command has not reached either."""
        answering = {status.node_id for status in self.statuses}
        failures = {
            node: f"node {status.node_id} cannot connect to node {node} ({peer.connection_error}), "
            "so check its address and the network first"
            for status in self.statuses
            for node, peer in status.peers.items()
            if peer.connection_error and node not in answering
        }
        return list(failures.values())

    def advice(self) -> list[Advice]:
        """Returns advice about voters that have long been unreachable, or that the others reject. One more failure
        may cost the majority, which is needed to replace a member."""
        newest = self.newest()
        if newest is None:
            return []
        voters, refused = set(newest.voters), self.refused()
        missing = sorted(voters - self.up())
        silent = self._long_silent(missing)
        if newest.leader_id is None or self._lacks_majority():
            return _without_majority(silent) if silent and 2 * len(silent) >= len(voters) else []
        # An alarm is among the verdict's reasons. The notice only repeats it.
        notices = (status.store_notice for status in self.statuses if status.store_alarm is None)
        found = [Advice(notice, ()) for notice in dict.fromkeys(notices) if notice]
        found += [Advice(f"warning: {text}", ()) for text in self.switch_blockers()]
        canaries, outvoted = _differences.canaries(self.statuses), _differences.outvoted(self.statuses)
        found += [Advice(text, ()) for text in (canaries | outvoted).values()]
        if _differences.known(newest) and not canaries:
            found.append(Advice(_differences.REPAIR_ADVICE, (_differences.repair_command(newest.addr),)))
        if _differences.replaced(self.statuses):
            found.append(Advice(_differences.ACKNOWLEDGE_ADVICE, (f"raftify_cli acknowledge {newest.addr}",)))
        for node in missing:
            if node in refused:
                reason = f"node {node} is refused. If its data is lost or too old"
            elif node in self._waiting():
                reason = (
                    f"node {node} is running, but has no data from its cluster. If this persists, it was started with "
                    "different initial members"
                )
            elif node in silent:
                reason = (
                    f"node {node} has been unreachable for {silent[node] / 60:.0f} minutes. Start it, or if it is lost"
                )
            else:
                continue
            addr = newest.addr
            commands = (
                f"raftify_cli member replace {addr} {node} NEW-ID NEW-ADDR",
                f"raftify_cli member remove {addr} {node}",
            )
            found.append(Advice(reason, commands))
        return found

    def _long_silent(self, missing: Sequence[int]) -> dict[int, float]:
        """Returns the `missing` members that may be lost, with the seconds of their silence."""
        if self._leader_out_of_reach() is not None:
            return {}  # followers do not hear from each other
        running = self._running_out_of_reach()
        silences = {node: self._silence(node) for node in missing if node not in running}
        return {node: since for node, since in silences.items() if since >= REPLACE_AFTER_S}

    def _silence(self, node: int) -> float:
        """Returns the seconds since any responding node last heard from the member. If none of them ever has,
        counts from when the first of them started."""
        known = [(status, status.peers.get(node)) for status in self.statuses]
        heard = [peer.last_seen for _, peer in known if peer and peer.last_seen is not None]
        return min(heard) if heard else max((status.uptime or 0.0 for status, peer in known if peer), default=0.0)


def _is_heard(peer: PeerStatus) -> bool:
    return peer.connected and peer.last_seen is not None and peer.last_seen < MAX_SILENCE_S


def _hears_leader(status: NodeStatus) -> bool:
    if status.role not in (Role.FOLLOWER, Role.LEARNER) or status.leader_id is None:
        return False
    return status.leader_id in status.peers and _is_heard(status.peers[status.leader_id])


def _without_majority(silent: Mapping[int, float]) -> list[Advice]:
    """Returns what to do while the voters that are left are no majority."""
    nodes = _differences.nodes(list(silent))
    reason = (
        f"{nodes} {'have' if len(silent) > 1 else 'has'} been unreachable for {min(silent.values()) / 60:.0f} "
        "minutes. Start enough of them for a majority, and nothing is lost. If their disks are permanently lost"
    )
    return [Advice(reason, ("raftify_cli recover --help",))]


async def look(addrs: Sequence[str], timeout: float) -> View:
    """Asks the given nodes, and every member that they name, for their status."""
    begun: dict[str, float] = {}
    silent: set[str] = set()
    rejecting: set[str] = set()

    async def ask(addr: str) -> NodeStatus | CliError:
        begun[addr] = time.monotonic()
        try:
            return await node_status(addr, timeout)
        except CliError as error:
            failure = error
        except Exception as error:  # the failure of one node becomes a row of the table, and does not end the command
            text = one_line(error)
            failure = CliError(text if addr in text else f"{addr}: {text}", code_of(error))
            if isinstance(error, (TlsError, PermissionDenied)):
                rejecting.add(addr)
        if time.monotonic() - begun[addr] >= MIN_UNRESPONSIVE_S:
            silent.add(addr)
        return failure

    answers: dict[str, NodeStatus | CliError] = {}
    todo = list(addrs)
    while todo:
        answers.update(zip(todo, await asyncio.gather(*map(ask, todo)), strict=True))
        known = {answer.addr for answer in answers.values() if not isinstance(answer, CliError)} | answers.keys()
        named = {
            peer.addr
            for answer in answers.values()
            if not isinstance(answer, CliError)
            for peer in answer.peers.values()
            if peer.addr
        }
        todo = sorted(named - known)
    view = View(answers, rejecting=rejecting)
    newest = view.newest()
    if not silent or newest is None:
        return view

    # These answers are from before the silence. By now a leader may have heard from the silent nodes, which then merely
    # cannot be reached from here. Without a leader's answer, the others may have noticed that it is gone.
    answered = {addr: answer for addr, answer in answers.items() if isinstance(answer, NodeStatus)}
    witnesses = [addr for addr, answer in answered.items() if answer is newest or not newest.is_leader]
    for addr, again in zip(witnesses, await asyncio.gather(*map(ask, witnesses)), strict=True):
        if isinstance(again, NodeStatus):
            answers[addr] = heard_since(answered[addr], again) if newest.is_leader else again
    now = time.monotonic()
    return replace(view, answers=answers, asked={addr: now - begun[addr] for addr in silent})


def view_of(addr: str, timeout: float) -> View:
    """Runs `look` for the argument ADDR."""
    return asyncio.run(look(split_addrs([addr]), timeout))


async def assess(addrs: Sequence[str], timeout: float, catch_up: float) -> View:
    """Like `look`, but also finds the members that fail to apply the leader's current log within `catch_up`
    seconds. A fixed target works under any load."""
    view = await look(addrs, timeout)
    latest, leader = view.members_only(), view.newest()
    if leader is None or not leader.is_leader:
        return view
    target, deadline = leader.last_index, time.monotonic() + catch_up
    while behind := latest.short_of(target):
        failed = {status.node_id for status in latest.statuses if status.error}
        if behind.keys() <= failed or time.monotonic() >= deadline:
            break
        await asyncio.sleep(_POLL_INTERVAL_S)
        asked = [addr for addr, answer in latest.answers.items() if not isinstance(answer, CliError)]
        answers = await asyncio.gather(*(node_status(addr, timeout) for addr in asked), return_exceptions=True)
        fresh = {addr: answer for addr, answer in zip(asked, answers, strict=True) if isinstance(answer, NodeStatus)}
        latest = replace(latest, answers={**latest.answers, **fresh})
        if (leader := latest.newest()) is not None and leader.is_leader:
            target = min(target, leader.last_index)  # a new leader may have dropped uncommitted entries
    return replace(view, behind=behind)


def heard_since(first: NodeStatus, again: NodeStatus) -> NodeStatus:
    """Returns the first answer of a leader with the peers of its second one. The indexes stay as they were
    when the others answered: beside later ones, members that keep up would seem to lag."""
    if not again.is_leader:
        return again
    return NodeStatus.from_raw({**first.raw, "peers": again.raw["peers"]})


def status_table(view: View) -> _render.Fitted:
    """Returns the table of nodes. The reasons why a node has failed, or does not answer, are printed below
    it."""
    rows = rows_of(view, lambda one, lag: [one.term, one.last_index, one.commit_index, one.applied_index, lag])
    columns = ("id", "addr", "role", "term", "last", "commit", "applied", "lag", "release")
    return _render.Fitted(columns, rows, spare=("last", "commit", "term", "applied"))


def rows_of(view: View, facts: Callable[[NodeStatus, int], list[object]]) -> list[list[object]]:
    """Returns a row for each node: id, address, role, the five `facts`, and the release. `facts` gets the node's
    status and the number of entries that it is behind."""
    newest, ids = view.newest(), view.ids()
    commit = newest.commit_index if newest else 0
    rows: list[list[Any]] = []
    for addr, answer in view.answers.items():
        if isinstance(answer, CliError):
            unreachable = _render.styled("unreachable", style="red")
            rows.append([ids.get(addr), addr, unreachable, *[None] * 5, view.release_of(ids.get(addr))])
            continue
        role = _render.styled("leader *", style="green bold") if answer.is_leader else answer.role
        lag = max(0, commit - answer.applied_index)
        rows.append([answer.node_id, addr, role, *facts(answer, lag), answer.release])
    return sorted(rows, key=lambda row: (row[0] is None, row[0] or 0))


def headline(view: View) -> Text:
    """Returns the line above a table of nodes: the health, the leader and the counts."""
    healthy, summary, _ = view.verdict()
    leader = view.leader_id()
    leads = "" if leader is None else f"; node {leader} is the leader"
    text = f"{'healthy' if healthy else 'unhealthy'}: {summary.partition('; ')[0]}{leads}"
    return _render.styled(text, style="green" if healthy else "yellow")


def explained(view: View) -> Text:
    """Returns the lines below a table of nodes: what the headline omits, each reason, and what to do."""
    healthy, summary, reasons = view.verdict()
    notes = [note for note in summary.split("; ")[1:] if not note.startswith("leader ")]
    text = _render.styled("; ".join(notes), style="yellow")
    for reason in (*reasons, *view.hints()):
        text.append(f"\n{_render.printable(reason)}", style="default")
    if (quota := view.quota()) and not (view.is_full() or (healthy and view.quota_warning())):
        text.append(f"\n{quota_usage(quota.size, quota.limit, quota.enforced)}", style="default")
    for reason, commands in view.advice():
        text.append(f"\n{_render.printable(reason)}{':' if commands else ''}", style="default")
        for command in commands:
            text.append(f"\n  {command}", style="bold")
    return text if notes else text[1:]
