"""Asks one node for its status."""

import json
from dataclasses import dataclass, field
from typing import Any

import msgspec

from .._errors import ConnectionFailed, NoLeader, RaftTimeout, TlsError
from .._model.status import Status
from ._cluster import CONNECTION_LIMIT_ADVICE, connected
from ._exit import CliError, ExitCode


@dataclass(frozen=True)
class CertificatePath:
    """The path from a node's certificate to a CA. Names are subjects in quotes, and times are Unix times."""

    #: The intermediate that has to be renewed before the node's own certificate, if there is one.
    intermediate: str | None = None
    ca: str | None = None
    ca_expires: int | None = None
    ca_renewal_due: int | None = None


@dataclass(frozen=True, repr=False)
class NodeStatus(Status):
    """A `Status` with the fields that only the CLI reads. The node may run a newer release."""

    #: A value of `Role`, or a role that only a newer release has.
    role: str  # type: ignore[assignment]
    #: By how many seconds the log's time is ahead of the node's clock. None if the difference is small.
    log_time_ahead: int | None = None
    #: None unless an SQL cluster has yet to switch to pages.
    switch_check_index: int | None = None
    #: Set while the node is held back because its state is invalid.
    canary: dict[str, Any] | None = None
    #: Set instead if the node is held back until a repair.
    outvoted: dict[str, Any] | None = None
    #: None without TLS.
    certificate_path: CertificatePath | None = None
    #: The status as the node sent it, including unknown fields. It is only for output.
    raw: dict[str, Any] = field(default_factory=dict)

    @classmethod
    def from_raw(cls, raw: dict[str, Any]) -> NodeStatus:
        return msgspec.convert({**raw, "raw": raw}, cls, str_keys=True)

    @property
    def is_in_repair(self) -> bool:
        """Whether the node applies no commands, and takes no ordinary snapshot, until it has finished a repair."""
        return self.repair is not None and self.repair.phase != "done"

    @property
    def members(self) -> list[int]:
        """The ids of the voters and the learners, in order."""
        return sorted((*self.voters, *self.learners))


async def node_status(addr: str, timeout: float) -> NodeStatus:
    async with connected([addr], timeout) as client:
        try:
            text = await client.debug_node(timeout=timeout)
        except TlsError:
            raise
        except (ConnectionFailed, NoLeader, RaftTimeout) as error:  # one class for each moment at which time is up
            if CONNECTION_LIMIT_ADVICE in str(error):
                reason = str(error).rpartition(f"{addr}: ")[2]
                raise CliError(f"{addr}: {reason}", ExitCode.NO_CONNECTION) from error
            raise CliError(
                f"{addr}: the connection was accepted, but no node answered within {timeout:g} s; check whether the "
                "node is hung, or whether another service uses this port",
                ExitCode.NO_CONNECTION,
            ) from error
        return NodeStatus.from_raw(json.loads(text))
