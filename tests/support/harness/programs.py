"""The programs that the nodes of a `ProcessCluster` run."""

import json
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from support.locations import PROGRAMS
from support.running import child_environment
from support.running.processes import CLI

from .profile import process_settings

if TYPE_CHECKING:
    from .process_cluster import ProcessNode


@dataclass(frozen=True)
class Launch:
    """One start of a node's process."""

    command: Sequence[str]
    #: The whole environment. The default is that of the test.
    environment: Mapping[str, str] | None = None
    #: The working directory. The default is the cluster's.
    directory: Path | None = None
    #: Part of a line that a settled start also waits for, if the program sets up more than its node.
    ready: str | None = None


#: It is called at every start of a node.
Program = Callable[["ProcessNode"], Launch]


def serve(
    *options: str, environment: Mapping[str, str] | None = None, cli: Sequence[str] = CLI, **settings: Any
) -> Program:
    """Runs `raftify_cli serve` with these options. `settings` are the keys of its TOML file, and override the profile."""

    def launch(node: ProcessNode) -> Launch:
        peers = node.cluster.addrs
        config = node.cluster.directory / f"serve-{node.id}.toml"
        config.write_text("".join(_toml_lines(process_settings(len(peers), **settings))))
        identity = ["--id", str(node.id), "--peers", peer_list(peers)]
        return Launch([*cli, "serve", *identity, "--config", str(config), *options], environment)

    return launch


def script(path: Path | str, *arguments: str, environment: Mapping[str, str] | None = None, **settings: Any) -> Program:
    """Runs `python PATH ID PEERS SETTINGS ARGUMENTS…`. A relative path is in `support/programs`.

    PEERS is a JSON object of addresses by id. SETTINGS is the profile with `settings`, as JSON for `Config.from_dict`.
    """

    def launch(node: ProcessNode) -> Launch:
        peers = node.cluster.addrs
        standard = [str(node.id), json.dumps(peers), json.dumps(process_settings(len(peers), **settings))]
        command = [sys.executable, str(PROGRAMS / path), *standard, *arguments]
        return Launch(command, environment or child_environment.environment())

    return launch


def peer_list(peers: Mapping[int, str]) -> str:
    """Returns the value of `--peers`."""
    return ",".join(f"{node_id}={addr}" for node_id, addr in peers.items())


def _toml_lines(table: Mapping[str, Any], prefix: str = "") -> Iterator[str]:
    for key, value in table.items():
        if isinstance(value, Mapping):
            yield from _toml_lines(value, f"{prefix}{key}.")
        else:
            yield f"{prefix}{key} = {json.dumps(value)}\n"
