"""Finds the directory of the member that last ran at an address.

A `log_dir` can hold the directories of several nodes, of removed members, and of other clusters.
Only `read_directories` does I/O.
"""

import glob
import os
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from .._errors import StorageError, WrongDirectory
from .._ffi.logs import raft_log
from .._ffi.offline import inspect
from .._model.paths import expand_path, unquoted
from .._model.ticket import ClusterJoinTicket

_DIRECTORY_NAME: Final = re.compile(r"node-([1-9][0-9]*)")


@dataclass(frozen=True)
class MemberDirectory:
    """What a node's directory records about its cluster."""

    log_dir: str
    path: str
    node_id: int
    #: The cluster's random id. It is empty until the node begins to join.
    cluster: str
    #: The members' addresses by id. It is empty until the node has received the cluster's state.
    members: Mapping[int, str]
    #: The log index at which these were the members.
    index: int


def read_directories(log_dir: str, lowest_id: int = 1, placeholder: int | None = None) -> list[MemberDirectory]:
    """Reads the nodes' directories in `log_dir`, even if they are in use. Blocks on disk I/O.

    If the path contains the provisional id `placeholder`, each node has its own id in that place.
    """
    directories = []
    for node_id in sorted(_node_ids(log_dir, placeholder)):
        if node_id >= lowest_id:
            directories.append(_read(_fill_in(log_dir, placeholder, str(node_id)), node_id))
    return [directory for directory in directories if directory is not None]


def _read(log_dir: str, node_id: int) -> MemberDirectory | None:
    name = f"node-{node_id}"
    path = os.path.join(expand_path("log_dir", log_dir, holding=name), name)
    try:
        report = inspect(path, limit=0)
    except WrongDirectory:
        return None  # it has no log
    except StorageError as error:
        raft_log.warning("node %d cannot be resumed from its directory: %s", node_id, error)
        return None
    if "version_hash" not in report:
        return None  # raftify-py wrote it

    membership = report["membership"]
    members = {int(member): addr for member, addr in membership["members"].items()}
    cluster = report["identity"]["incarnation"] or ""
    return MemberDirectory(log_dir, path, node_id, cluster, members, membership["index"])


def _node_ids(log_dir: str, placeholder: int | None) -> set[int]:
    """Lists both places where `expand_path` may find a node's directory."""
    names: list[str] = []
    for place in {log_dir, os.path.expanduser(unquoted(log_dir))}:
        pattern = os.path.join(_fill_in(glob.escape(place), placeholder, "*"), "node-*")
        names += map(os.path.basename, glob.glob(pattern))
    return {int(match[1]) for match in map(_DIRECTORY_NAME.fullmatch, names) if match}


def _fill_in(path: str, placeholder: int | None, text: str) -> str:
    return path if placeholder is None else path.replace(str(placeholder), text)


def ids_at(addrs: Collection[str], members: Mapping[int, str]) -> set[int]:
    """Returns the members at these addresses. Two share an address while one replaces the other."""
    return {node_id for node_id, addr in members.items() if addr in addrs}


def recorded_members(directories: Sequence[MemberDirectory], addrs: Collection[str]) -> list[MemberDirectory]:
    """Returns each cluster's member at these addresses, according to the directories alone.

    The newest membership decides, because a removed node may never have learned of its removal.
    """
    found = []
    for cluster in sorted({directory.cluster for directory in directories} - {""}):
        of_cluster = [directory for directory in directories if directory.cluster == cluster]
        newest = max(of_cluster, key=lambda directory: directory.index)
        member = _highest(of_cluster, ids_at(addrs, newest.members))
        if member is not None:
            found.append(member)
    return found


def member_to_resume(
    directories: Sequence[MemberDirectory], addrs: Collection[str], ticket: ClusterJoinTicket
) -> MemberDirectory | None:
    """Returns the directory of the ticket's cluster to resume at `addrs`, or None for a new node."""
    if ticket.is_provisional:
        return _choose_cluster(recorded_members(directories, addrs), ticket)

    of_cluster = [directory for directory in directories if directory.cluster == ticket.incarnation]
    unused = [directory for directory in directories if not directory.cluster and not directory.members]
    member = _highest(of_cluster + unused, ids_at(addrs, ticket.peers))
    if member is not None and _was_removed(member, of_cluster):
        # Without a leader, a node issues tickets from its own membership, which may be outdated.
        successors = recorded_members(of_cluster, addrs)
        return successors[0] if successors else None
    return member


def _highest(directories: Sequence[MemberDirectory], ids: Collection[int]) -> MemberDirectory | None:
    matching = [directory for directory in directories if directory.node_id in ids]
    return max(matching, key=lambda directory: directory.node_id, default=None)


def _was_removed(member: MemberDirectory, of_cluster: Sequence[MemberDirectory]) -> bool:
    if not member.members:
        return False
    newest = max(of_cluster, key=lambda directory: directory.index)
    return member.node_id not in newest.members


def _choose_cluster(members: Sequence[MemberDirectory], ticket: ClusterJoinTicket) -> MemberDirectory | None:
    """Chooses among members of different clusters, by what is known about the peer that was asked."""
    named_by_peer = [member for member in members if member.cluster == ticket.incarnation]
    listing_peer = [member for member in members if ticket.leader_addr in member.members.values()]
    candidates = named_by_peer or listing_peer
    if not candidates and not ticket.incarnation:
        candidates = list(members)

    if len(candidates) > 1:
        paths = " and ".join(sorted(member.path for member in candidates))
        raise WrongDirectory(
            f"{paths} belong to different clusters that had a member at this node's address, and no "
            f"peer said which one is meant; start the node at {ticket.leader_addr} first, or move "
            "the outdated directory out of log_dir",
            path=candidates[0].log_dir,
        )
    return candidates[0] if candidates else None
