"""Reads `cluster.toml`: the initial members."""

import tomllib
from pathlib import Path
from typing import Any

from raftify_ffi import InitialRole, Peer, Peers


class WrongUse(Exception):
    """A usage or configuration error. The message says how to fix it."""


def load_peers(path: Path) -> Peers:
    """Parses the `[[raft.peers]]` tables. Raises `WrongUse` if the file is unreadable or invalid."""
    try:
        document: dict[str, Any] = tomllib.loads(path.read_text(encoding="utf-8-sig"))
        return Peers(
            {
                int(peer["node_id"]): Peer(
                    f"{peer['ip']}:{peer['port']}", InitialRole.from_str(peer.get("role", "voter"))
                )
                for peer in document["raft"]["peers"]
            }
        )
    except OSError as error:
        raise WrongUse(f"{path}: {error.strerror}; name the file that lists the members with --config") from error
    except KeyError as error:
        raise WrongUse(f"{path}: {error} is missing; each [[raft.peers]] needs ip, port and node_id") from error
    except ValueError as error:
        raise WrongUse(f"{path}: {error}") from error
