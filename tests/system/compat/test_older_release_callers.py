"""A client and the nodes of a datastore differ both in the library's release and in the application's."""

import json
import sys

import pytest

from support.compat.older_releases import older_environment
from support.harness import ProcessCluster, script
from support.locations import PROGRAMS
from support.programs.users_node import release
from support.running.processes import run_command

pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(600)]
(First, FirstUser), (Third, ThirdUser) = release(1), release(3)


def test_an_older_client_keeps_an_added_field_and_gets_it_only_from_nodes_that_declare_it(tmp_path):
    older = older_environment()
    with ProcessCluster(tmp_path, script("users_node.py", "1")) as cluster:
        old, new = cluster[1], cluster[2]
        new.restart(script("users_node.py", "3"), graceful=True)
        cluster.transfer(new)
        with new.connect() as client:
            client.call(Third.save, "ann", ThirdUser("a", is_banned=True))

            for leader, node in ((new, new), (new, old), (old, new), (old, old)):
                cluster.transfer(leader)
                email = f"{leader.id}@{node.id}"
                done = run_command(
                    [sys.executable, str(PROGRAMS / "users_client.py"), node.addr, email], tmp_path, older
                )
                assert done.returncode == 0, done.stderr
                assert json.loads(done.stdout) == {"command": leader is new, "query": node is new, "watch": node is new}
                assert client.call(Third.get, "ann") == ThirdUser(email, is_banned=True)


@pytest.mark.parametrize("number", [1, 2], ids=["without the added field", "with the added field"])
def test_a_new_client_calls_older_nodes_with_any_release_of_the_class(tmp_path, number):
    program = script("users_node.py", str(number), environment=older_environment())
    with ProcessCluster(tmp_path, program, nodes=1) as cluster, cluster.connect() as client:
        for users, user in ((First, FirstUser("a")), (Third, ThirdUser("b", is_banned=number == 2))):
            assert client.call(users.save, "ann", user) == user
            assert client.call(users.get, "ann") == next(client.watch(users.get, "ann")) == user
