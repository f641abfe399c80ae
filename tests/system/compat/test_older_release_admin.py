"""A member on release 0.8.0 checks no role for the library's calls for admins, so it must not pass any on."""

import sys

import pytest
from msgspec import msgpack

from raftify_ffi import InvalidArgument, Refused
from support.compat.older_releases import older_environment
from support.harness import Launch, ProcessCluster
from support.locations import PROGRAMS
from support.programs.format_8_node import Calendar
from support.running.child_environment import environment

pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(600)]

PREFIX = b"\xc1raftifyadmin"
LIST = PREFIX + msgpack.encode({"call": "list"})
DELETE = PREFIX + msgpack.encode({"call": "delete", "table": "meetings", "key": b"\x80"})


def launch(node):
    arguments = [Calendar.__name__, str(node.id), "data", *node.cluster.addrs.values()]
    variables = older_environment("af2421d") if node.id == 3 else environment()
    return Launch([sys.executable, str(PROGRAMS / "format_8_node.py"), *arguments], variables)


def test_an_older_member_neither_answers_nor_forwards_them(tmp_path):
    with ProcessCluster(tmp_path, launch) as cluster:
        cluster.transfer(cluster[1])
        with cluster[1].connect() as client:
            client.call(Calendar.plan, "Europe/Berlin")
            assert msgpack.decode(client.query(LIST))["class_name"] == "Calendar"

        cluster.transfer(cluster[3])
        with cluster[3].connect() as client:
            with pytest.raises(Refused, match="a query must be encoded as"):
                client.query(LIST)
            with pytest.raises(InvalidArgument, match="reserved for cluster members"):
                client.propose(DELETE)

        cluster.transfer(cluster[1])
        with cluster[3].connect() as client, pytest.raises(InvalidArgument, match="reserved for cluster members"):
            client.propose(DELETE)
