"""The names and answers of raftify-py's compiled module, as facts. `system/compat/test_raftify_py.py` compares
`raftify_ffi.compat` with them.

They are recorded with the Python of an environment that has that release and nothing of this
package:

    python tests/support/compat/raftify_py.py > tests/data/raftify-py/0.1.67.json
"""

import importlib
import inspect
import json
import sys
from types import ModuleType
from typing import Any, Final

#: The value of PEERS in the expressions.
_PEERS: Final = "Peers({2: Peer('127.0.0.1:22', InitialRole.LEARNER), 1: Peer('127.0.0.1:21', InitialRole.VOTER)})"

#: Expressions that are evaluated with the module's names. Each gives plain data.
EXPRESSIONS: Final = (
    "str(InitialRole.VOTER)",
    "repr(InitialRole.from_str('Learner'))",
    "[int(role) for role in (InitialRole.LEADER, InitialRole.VOTER, InitialRole.LEARNER)]",
    "str(ConfChangeType.AddLearnerNode)",
    "[int(kind) for kind in (ConfChangeType.AddNode, ConfChangeType.RemoveNode, ConfChangeType.AddLearnerNode)]",
    "str(ConfChangeTransition.from_int(2))",
    "repr(EntryType.EntryConfChangeV2)",
    "str(MessageType.from_int(14))",
    "str(ReadOnlyOption.LeaseBased)",
    "repr(OverflowStrategy.DropAndReport)",
    "PEERS.keys()",
    "PEERS.is_empty()",
    "PEERS.get(1).get_addr()",
    "str(PEERS.get(2).get_role())",
    "PEERS.get(node_id=3)",
    "[(id, peer.get_addr(), str(peer.get_role())) for id, peer in PEERS.to_dict().items()]",
    "PEERS.get_node_id_by_addr('127.0.0.1:22')",
    "PEERS.get_node_id_by_addr('127.0.0.1:23')",
    "sorted(ClusterJoinTicket(3, '127.0.0.1:23', '127.0.0.1:21', PEERS).to_dict()['peers'].items())",
    "ClusterJoinTicket.from_dict(ClusterJoinTicket(3, '127.0.0.1:23', '127.0.0.1:21', PEERS).to_dict()).get_reserved_id()",
    "Entry().to_dict()",
    "[entry := Entry(), entry.set_data([1, 2]), entry.set_context(b'c'), entry.get_data(), entry.get_context()][3:]",
    "str(Entry().get_entry_type())",
    "ConfChangeSingle().to_dict()",
    "[change := ConfChangeV2(), one := ConfChangeSingle(), one.set_node_id(4), change.set_changes([one]), change.to_dict()][-1]",
    "[ConfChangeV2().enter_joint(), ConfChangeV2().leave_joint()]",
    "[Message().has_snapshot(), Message().get_snapshot().has_metadata(), bool(Snapshot())]",
    "Message().get_snapshot().get_metadata().get_index()",
    "SnapshotMetadata().get_conf_state().get_voters()",
    "ConfState([1, 2], [3]).get_learners()",
    "[Message().get_from(), Message().get_entries(), str(Message().get_msg_type())]",
    "RaftConfig(max_size_per_msg=0).get_max_size_per_msg()",
    "[RaftConfig(election_tick=7).min_election_tick(), RaftConfig(election_tick=7).max_election_tick()]",
    "[config := RaftConfig(), config.set_heartbeat_tick(4), config.get_heartbeat_tick()][-1]",
    "str(RaftConfig(read_only_option=ReadOnlyOption.LeaseBased).get_read_only_option())",
    "[getattr(Config(None, 'logs', True, 'old', 5, 0.25, 7, 'mine', 1.5, None, 60.0, 1, None), name) for name in ('log_dir', "
    "'compacted_log_dir', 'compacted_log_size_threshold', 'tick_interval', 'lmdb_map_size', 'cluster_id', "
    "'conf_change_request_timeout', 'snapshot_interval', 'restore_wal_from')]",
    "Config().log_dir",
    "Config(RaftConfig(election_tick=30)).raft_config.get_election_tick()",
    "[issubclass(kind, Exception) for kind in (ApplyError, DecodingError, EncodingError, RestoreError, SnapshotError, WrongArgumentError)]",
)


def answers(module: ModuleType, *expressions: str) -> dict[str, Any]:
    """Returns the values of these expressions, or of all, as JSON has them."""
    known = {**vars(module), "PEERS": eval(_PEERS, dict(vars(module)))}
    return {expression: _plain(eval(expression, dict(known))) for expression in expressions or EXPRESSIONS}


def _plain(value: Any) -> Any:
    if isinstance(value, bytes):
        return {"bytes": value.hex()}
    if isinstance(value, dict):
        return {str(key): _plain(one) for key, one in value.items()}
    if isinstance(value, (list, tuple)):
        return [_plain(one) for one in value]
    return value


def names(module: ModuleType) -> dict[str, str]:
    """Returns every public name, with its parameters if it can be called. `self` comes first where
    an object is needed."""
    found = {}
    for name, thing in vars(module).items():
        if name.startswith("_") or inspect.ismodule(thing):
            continue
        found[name] = _parameters(thing)
        if inspect.isclass(thing) and not issubclass(thing, BaseException):
            found.update({f"{name}.{part}": _parameters(vars(thing)[part]) for part in vars(thing) if part[0] != "_"})
    return dict(sorted(found.items()))


def _parameters(thing: Any) -> str:
    text = getattr(getattr(thing, "__func__", thing), "__text_signature__", None)
    return (text or "").replace("$", "").replace("(self, /)", "(self)").replace("self, /, ", "self, ")


if __name__ == "__main__":
    release = importlib.import_module("raftify")
    json.dump({"names": names(release), "answers": answers(release)}, sys.stdout, indent=1)
    print()
