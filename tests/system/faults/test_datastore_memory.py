"""A datastore on nodes with little memory."""

from contextlib import ExitStack

import pytest

from raftify_ffi import Refused
from support.faults.limited_nodes import LimitedNodes
from support.harness import script
from support.programs.datastore_shop import LINES, Shop

#: The table stores about 12 MB, and takes over 256 MiB once it is decoded.
ORDERS = 22_000
PAGE = 500


def assert_full_scan_is_rejected(client):
    with pytest.raises(Refused, match=r"Shop\.count_sold .* leader's memory; page through the table") as raised:
        client.call(Shop.count_sold, 0, ORDERS)
    assert (raised.value.code, raised.value.committed) == ("raftify.too_large", False)
    assert client.call(Shop.totals) == (ORDERS, 0)


@pytest.mark.deep
def test_a_command_whose_rows_exceed_the_memory_is_rejected_and_works_in_pages(tmp_path):
    with ExitStack() as stack:
        nodes = LimitedNodes(tmp_path, 256, script("datastore_shop.py"), stack, rlimit=True)
        client = stack.enter_context(nodes.cluster.connect(session=True))
        with nodes.phase("filled"):
            for first in range(0, ORDERS, PAGE):
                client.call(Shop.fill, first, PAGE)

        with nodes.phase("a full scan"):
            assert_full_scan_is_rejected(client)

        with nodes.phase("restarted"):
            for node_id in nodes.addrs:
                nodes.kill(node_id)
            nodes.cluster.start()
            assert_full_scan_is_rejected(client)

        with nodes.phase("a scan in pages"):
            for first in range(0, ORDERS, PAGE):
                client.call(Shop.count_sold, first, PAGE)
            for node in nodes.cluster.nodes:
                with node.connect() as direct:
                    assert direct.call(Shop.totals) == (ORDERS, ORDERS * LINES)
