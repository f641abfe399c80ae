"""A datastore gains fields of new types while one of its nodes still runs the previous release."""

from pathlib import Path

import pytest

from support.compat.older_releases import older_environment
from support.harness import ProcessCluster, script
from support.polling import TIMEOUT
from support.running.child_environment import environment
from support.state_machines.evolving_accounts import Access, Card, Company, NewAccount, OldAccount, release

pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(600)]

Old, New = release(OldAccount), release(NewAccount)
ANN = NewAccount(
    name="Ann",
    password="secret",
    folder=Path("/srv"),
    access=Access.READ | Access.WRITE,
    payment=Card(number="4242"),
    owner=Company(home="https://example.org"),
    nick="annie",
)


def test_the_previous_release_leads_and_keeps_the_values_of_types_that_it_lacks(tmp_path: Path) -> None:
    with ProcessCluster(
        tmp_path, script("evolving_accounts_node.py", "OldAccount", environment=older_environment())
    ) as cluster:
        with cluster.connect() as client:
            client.call(Old.put, 0, OldAccount(name="Bob"))
        for node_id in (1, 2):
            cluster[node_id].restart(
                script("evolving_accounts_node.py", "NewAccount", environment=environment()), graceful=True
            )

        cluster.transfer(cluster[1])
        with cluster[1].connect() as client:
            client.call(New.put, 1, ANN)
        cluster[3].restart(graceful=True)

        cluster.transfer(cluster[3])
        with cluster[3].connect() as client:
            client.call(Old.rename, 1, "Anne")
            client.call(New.put, 2, NewAccount(name="Eve"))
            assert client.verify(timeout=TIMEOUT).differences == ()

        cluster.transfer(cluster[1])
        with cluster[1].connect() as client:
            accounts = [client.call(New.get, key) for key in range(3)]
        assert accounts == [NewAccount(name="Bob"), ANN.model_copy(update={"name": "Anne"}), NewAccount(name="Eve")]
