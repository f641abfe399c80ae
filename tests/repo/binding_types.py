"""Wrong calls of the binding, which mypy must reject. It checks this file, and nothing runs it.

In strict mode, a `type: ignore` that suppresses no such error is itself an error.
"""

from raftify_ffi._client.client_caller import ClientCaller
from raftify_ffi._ffi.client import NativeClient
from raftify_ffi._ffi.node import NativeNode
from raftify_ffi._node.node_caller import NodeCaller


def direct_calls(node: NativeNode, client: NativeClient) -> None:
    node.propose(1, 1000, b"command", in_session=True)
    node.propose(1, 1000, "command", in_session=True)  # type: ignore[arg-type]
    node.report_disk_room(10, 20)  # type: ignore[call-arg]
    node.report_state_size(node.status().size)  # type: ignore[attr-defined]
    client.withdraw(1)  # type: ignore[arg-type]


async def requests_of_a_node(caller: NodeCaller) -> None:
    await caller.admin_request(NativeNode.repair, 5.0, source=2)
    await caller.admin_request(NativeNode.repair, 5.0, source="2")  # type: ignore[arg-type]
    await caller.admin_request(NativeNode.repair, 5.0)  # type: ignore[call-arg]
    await caller.admin_request(NativeClient.verify, 5.0)  # type: ignore[arg-type]


async def requests_of_a_client(caller: ClientCaller) -> None:
    await caller.request("query()", NativeClient.query_stale, 5.0, b"query")
    await caller.request("query()", NativeClient.query_stale, 5.0, "query")  # type: ignore[arg-type]
    await caller.request("query()", NativeClient.query_stale, 5.0, b"query", 5)  # type: ignore[call-arg]
