"""Observes nodes through their ports, so it works for any program, language and release."""

import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, suppress

from raftify_ffi import BlockingClient, RaftError, Role, Status, TlsConfig, connect_blocking
from raftify_ffi._raftify_py.messages import Message, MessageType
from support.polling import TIMEOUT

from .profile import url_of
from .settled import Settling, unconnected

#: How long one request for a status may take. The wait then checks whether the node has exited, and asks again.
_ATTEMPT_S = 2.0


def connect(addrs: Iterable[str], tls: TlsConfig | None = None, *, session: bool = False) -> BlockingClient:
    return connect_blocking(url_of(addrs), tls=tls, session=session, allow_in_event_loop=True)


def wait_settled_at(addrs: Iterable[str], tls: TlsConfig | None = None, timeout: float = TIMEOUT) -> int:
    """Waits until the nodes at these addresses are settled, and returns the leader's id.

    It is for nodes that the harness has not started, such as a guide's.
    """
    running = list(addrs)
    return poll(Settling(timeout), lambda: running, tls).node_id


def poll(
    settling: Settling, running: Callable[[], list[str]], tls: TlsConfig | None, *, elect: bool = False
) -> Status | None:
    """Asks the nodes at the addresses that `running` returns, until the wait is over. Returns the leader's status.

    With `elect`, the first node of a new cluster campaigns without waiting for its election timeout.
    """
    clients: dict[str, BlockingClient] = {}
    with ExitStack() as stack:
        while True:
            addrs = running()
            for addr in set(addrs) - clients.keys():
                clients[addr] = stack.enter_context(connect([addr], tls))

            try:
                statuses = [clients[addr].status(timeout=_ATTEMPT_S) for addr in addrs]
            except RaftError as error:
                settling.check_deadline(f"a node does not reply: {error}")
            else:
                if settling.is_over(statuses):
                    return settling.leader
                if elect and _awaits_first_election(statuses):
                    _campaign(clients[addrs[0]], statuses[0], sender_id=statuses[1].node_id)
            time.sleep(0.05)


def _awaits_first_election(statuses: Sequence[Status]) -> bool:
    are_new = all(status.role is Role.FOLLOWER and status.term == 1 for status in statuses)
    are_connected = not any(unconnected(status, statuses) for status in statuses)
    return len(statuses) > 1 and are_new and are_connected


def _campaign(client: BlockingClient, node: Status, sender_id: int) -> None:
    message = Message(MessageType.MsgTimeoutNow, to=node.node_id, from_=sender_id, term=node.term)
    with suppress(RaftError):  # the election timeout remains
        client._run_on_client("send_message()", lambda inner: inner.send_message(message, timeout=_ATTEMPT_S))
