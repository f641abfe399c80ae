"""What the leader does about a migration that is not active yet: it activates one with `activate="auto"`, and has the
members compare their states afterwards.

The engine could activate it too, but would not wait for the rehearsal.
"""

import time
from contextlib import suppress
from typing import Final

from ..._errors import ApplyError, RaftError
from ..._ffi.node import NativeNode
from ..._ffi.timeouts import DEFAULT
from ..._machine.base import Machine
from ..._model.status import Status
from ..._util.backoff import Backoff
from ..node_caller import NodeCaller
from ..running import RunningNode
from ..set_version import set_version
from ..store_reports import StoreReports

_POLL_INTERVAL_S: Final = 0.1
#: Each attempt rehearses the migration on every member.
_RETRY_BACKOFF: Final = Backoff(first=0.5, longest=600.0)


async def follow_migration(node: RunningNode, caller: NodeCaller, machine: Machine, reports: StoreReports) -> None:
    """Runs until the newest version is active, or the node stops."""
    newest = max(machine.declared)
    was_pending, failures, retry_at = False, 0, 0.0
    with suppress(RaftError):  # the node has stopped
        while not machine.has_begun or machine.interface.version < newest or machine.activation.is_running:
            if node.ended.is_set():
                return
            was_pending |= machine.has_begun
            version = _automatic_version(node.status(), machine) if machine.facts.activates_versions else None
            if version is not None and time.monotonic() >= retry_at:
                is_active = await _activate(caller, machine, reports, version)
                failures = 0 if is_active else failures + 1
                retry_at = time.monotonic() + _RETRY_BACKOFF.delay(failures)
            with suppress(TimeoutError):
                await node.ended.wait(_POLL_INTERVAL_S)

        reports.set_notice("activation", "", is_alarm=False)
        if was_pending and (status := node.status()).is_leader and status.peers:
            await caller.admin_request(NativeNode.verify, DEFAULT)


def _automatic_version(status: Status, machine: Machine) -> int | None:
    """Returns the version that this node should activate now."""
    if not status.is_leader or status.versions is None:
        return None
    version, known = status.versions.in_force + 1, status.versions.known
    is_supported = all(peer.connected and version in known.get(id, ()) for id, peer in status.peers.items())
    return version if is_supported and version in machine.declared else None


async def _activate(caller: NodeCaller, machine: Machine, reports: StoreReports, version: int) -> bool:
    try:
        await set_version(caller, machine, version, DEFAULT, force=False)
    except RaftError as error:
        if isinstance(error, ApplyError):  # the status explains the others
            text = f"version {version} was not activated: {error}"
            machine.warn_once(text, text)
            reports.set_notice("activation", text, is_alarm=False)
        return False
    return True
