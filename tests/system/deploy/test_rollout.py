"""Updates and scales the manifests with Kubernetes' real controllers, and makes an operator's mistakes."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from support.infrastructure.control_plane import ControlPlane
from support.infrastructure.namespaces import Network
from support.plugins.skips import need
from support.polling import eventually

pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(900)]

MORE_PEERS = ",4=raftify-3.raftify.raftify-sql.svc:7001,5=raftify-4.raftify.raftify-sql.svc:7001"
#: The edits of the kustomization that scale it from three nodes to five.
TO_FIVE = {
    "count: 3": "count: 5",
    "value: 2": "value: 4",
    "3=raftify-2.raftify.raftify-sql.svc:7001": f"3=raftify-2.raftify.raftify-sql.svc:7001{MORE_PEERS}",
}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ControlPlane]:
    need("raftify_cli", "kubectl", "curl")
    with Network(tmp_path) as network:
        created = ControlPlane(network, "sql")
        created.run_script("start")
        created.wait_until_ready(0, 1, 2)
        yield created


def test_an_update_never_takes_a_second_node_down(cluster: ControlPlane) -> None:
    writer = cluster.start_writer(cluster.create_app())

    # One node has failed, but its pod still counts as ready. Only the health check can stop the update.
    cluster.nodes[1].kill()
    cluster.unnoticed.add(1)
    cluster.edit("newTag: local", "newTag: second")
    assert "unhealthy: 2/3" in cluster.shell("sh ../apply.sh 20", status=1)
    assert cluster.stopped == []

    # Once that is noticed, its pod is replaced first.
    cluster.unnoticed.clear()
    cluster.wait_until_ready(0, 2)
    cluster.run_script("update")
    assert cluster.stopped == [(1, {0, 2}), (2, {0, 1}), (0, {1, 2})]

    # An image that does not start costs one pod, however often it is applied. The next image repairs that.
    cluster.stopped.clear()
    cluster.edit("newTag: second", "newTag: broken")
    assert "until the new raftify-2 is ready" in cluster.shell("sh ../apply.sh 20", status=1).splitlines()[-1]
    cluster.shell("sh ../apply.sh 20", status=1)
    assert cluster.stopped == [(2, {0, 1})]
    cluster.edit("newTag: broken", "newTag: second")
    cluster.run_script("update")
    assert cluster.stopped == [(2, {0, 1})] * 2

    cluster.stopped.clear()
    cluster.nodes[0].kill()
    cluster.wait_until_ready(1, 2)
    cluster.run_script("restart")
    assert cluster.stopped == [(0, {1, 2}), (2, {0, 1}), (1, {0, 2})]
    assert cluster.stop_writer(writer) == cluster.total()

    # Kubernetes' own rolling update does take a second node down, which also shows that this test would notice.
    cluster.stopped.clear()
    cluster.nodes[0].kill()
    cluster.wait_until_ready(1, 2)
    cluster.shell("""kubectl patch statefulset/raftify --patch '{"spec": {"updateStrategy": {"type": "RollingUpdate",
        "rollingUpdate": {"partition": 0}}}}'; kubectl rollout restart statefulset/raftify""")
    eventually("a pod is deleted", lambda: cluster.sync() is not None and cluster.stopped)
    assert cluster.stopped[0] == (2, {1})

    # The manifests can be applied over that strategy, which earlier releases used. Deleting them keeps the data.
    claims = cluster.items("persistentvolumeclaims").keys()
    assert "data-raftify-archiver-0" in claims
    cluster.shell("kubectl apply -k .")
    assert cluster.shell("kubectl get statefulset/raftify -o jsonpath={.spec.updateStrategy}") == '{"type":"OnDelete"}'
    cluster.shell("kubectl delete -k . --cascade=foreground")
    assert cluster.items("persistentvolumeclaims").keys() == claims


def test_an_update_does_not_take_the_certificates_from_a_running_cluster(tmp_path: Path) -> None:
    need("raftify_cli", "kubectl", "curl")
    with Network(tmp_path) as network:
        cluster = ControlPlane(network, "sql")
        kustomization = cluster.overlay / "kustomization.yaml"
        with_secret = kustomization.read_text()
        cluster.use_certificates()
        cluster.run_script("start")
        cluster.run_script("update")

        kustomization.write_text(with_secret)
        assert "the running nodes use certificates" in cluster.shell("sh ../apply.sh", status=1)
        assert cluster.stopped == []


def test_scaling_keeps_the_majority_despite_mistakes(cluster: ControlPlane) -> None:
    writer = cluster.start_writer(cluster.create_app())

    # Each of the three edits is needed.
    count, budget, peers = TO_FIVE.items()
    cluster.edit(*count)
    assert "RAFTIFY_SERVE_PEERS lists 3 nodes" in cluster.shell("sh ../apply.sh", status=1)
    cluster.edit(*peers)
    assert "minAvailable is 2; set it to 4" in cluster.shell("sh ../apply.sh", status=1)
    cluster.edit(*budget)

    # The new pods are not ready until they are added.
    cluster.run_script("update")
    eventually("the new pods run", lambda: cluster.sync() and cluster.running() == {0, 1, 2, 3, 4})
    cluster.nodes[4].wait_for_line("raftify_cli member add")
    assert cluster.sync() == {0, 1, 2}
    cluster.run_script("scale up")
    cluster.wait_until_ready(0, 1, 2, 3, 4)
    assert "5/5 voters up" in cluster.shell("kubectl exec raftify-0 -- raftify_cli health")
    eventually("a drain may evict a pod", lambda: cluster.may_evict(0))

    # The members were not removed first.
    for three, five in TO_FIVE.items():
        cluster.edit(five, three)
    assert "raftify-3 is still a member" in cluster.shell("sh ../apply.sh", status=1)
    assert cluster.sync() == {0, 1, 2, 3, 4}

    # The script is bypassed, which leaves three of five voters. Neither a drain nor a restart may stop one of them.
    cluster.shell("kubectl scale statefulset/raftify --replicas=3; kubectl rollout restart statefulset/raftify")
    eventually("two pods have stopped", lambda: cluster.sync() and cluster.running() == {0, 1, 2})
    eventually("no drain may evict a pod", lambda: not cluster.may_evict(0))
    assert "raftify-3 is still a member" in cluster.shell("sh ../apply.sh", status=1)
    assert "3/5 voters up" in cluster.shell("kubectl exec raftify-0 -- raftify_cli health", status=5)
    assert {number for number, _ in cluster.stopped} == {3, 4}
    cluster.shell("kubectl scale statefulset/raftify --replicas=5")
    cluster.wait_until_ready(0, 1, 2, 3, 4)

    cluster.run_script("scale down")
    cluster.wait_until_ready(0, 1, 2)
    assert "3/3 voters up" in cluster.shell("kubectl exec raftify-0 -- raftify_cli health")
    assert all(len(others & {0, 1, 2}) >= 2 for _, others in cluster.stopped)
    eventually("a drain may evict a pod", lambda: cluster.may_evict(0))
    assert cluster.stop_writer(writer) == cluster.total()
