"""The pytest plugin of raftify_ffi: the fixture `raft_cluster`.

pytest imports it at each start, whatever is tested. So it stands beside the package, which it
imports only when a test asks for a cluster. It needs no other plugin: whichever one runs a
project's `async def` tests, the clusters run and end on the event loop of the test.
"""

import functools
import inspect
from collections.abc import Awaitable, Callable, Iterator
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from raftify_ffi.testing import RaftClusters


def _then_closed(test: Callable[..., Awaitable[None]], clusters: RaftClusters) -> Callable[..., Awaitable[None]]:
    """Returns the test with an end of its clusters. Nodes have to end on the event loop that they
    run on, and after the test that loop may be gone."""

    @functools.wraps(test)
    async def body(*arguments: Any, **named: Any) -> None:
        __tracebackhide__ = True
        try:
            await test(*arguments, **named)
        finally:
            await clusters.close()

    return body


@pytest.fixture
def raft_cluster(request: pytest.FixtureRequest) -> Iterator[RaftClusters]:
    """Starts clusters in this process: `cluster = await raft_cluster(Accounts, nodes=3)`."""
    from raftify_ffi.testing import RaftClusters

    item, clusters = request.node, RaftClusters()
    test = getattr(item, "obj", None)
    if not inspect.iscoroutinefunction(test):
        pytest.fail(
            "the raft_cluster fixture requires an `async def` test; otherwise use raftify_ffi.testing.Cluster",
            pytrace=False,
        )
    item.obj = _then_closed(test, clusters)
    yield clusters
    item.obj = test
