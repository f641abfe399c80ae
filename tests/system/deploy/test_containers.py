"""The files in deploy/, and the scripts of docs/operations/containers.md. deep-tests.md lists what is not tested."""

import json
import re
import shutil
import signal
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import pytest

from support.infrastructure.deploy_files import DEPLOY, Compose, Kubernetes
from support.infrastructure.namespaces import Container, Network
from support.locations import PROGRAMS, ROOT
from support.plugins.skips import need
from support.polling import TIMEOUT, eventually
from support.restarts import counters
from support.restarts.nodes import ContainerNode
from support.restarts.scenario import check_restarts
from support.running.doc_examples import blocks_of, directed

INCREMENTS = {"kit": counters.kit, "sql": counters.sql, "custom": counters.tutorial}


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    need("raftify_cli")
    with Network(tmp_path) as created:
        yield created


@pytest.mark.parametrize("file", ["requirements.txt", "django/requirements.txt"])
def test_the_image_pins_the_tested_dependencies(file: str) -> None:
    tested = set(re.findall(r"^\S+==\S+", (ROOT / "tests" / "requirements.txt").read_text(), re.MULTILINE))
    assert set((DEPLOY / file).read_text().splitlines()[1:]) <= tested


def test_the_build_context_has_the_files_of_the_source_distribution() -> None:
    included = set(re.findall(r"^!(.+)", (DEPLOY / "Dockerfile.dockerignore").read_text(), re.MULTILINE))
    manifest = re.findall(r"^(?:include|graft) (.+)", (ROOT / "MANIFEST.in").read_text(), re.MULTILINE)
    copied = re.findall(r"^COPY (deploy/\S+)", (DEPLOY / "Dockerfile").read_text(), re.MULTILINE)
    assert {*" ".join(manifest).split(), *copied, "MANIFEST.in", "pyproject.toml", "setup.py"} <= included


@pytest.mark.deep
@pytest.mark.parametrize("sql", ["", "true"])
@pytest.mark.prints_traceback("urllib.error")  # the health check, until the node is ready
def test_compose_starts_a_healthy_cluster(sql: str, network: Network) -> None:
    compose = Compose(network, DEPLOY, RAFTIFY_SERVE_SQL=sql)
    compose.up()
    node = compose.containers["raftify-0"]
    node.output("raftify_cli", "health", "--timeout=60")
    node.output("raftify_cli", *(["sql", "SELECT 1"] if sql else ["set", "config", "colour", "blue"]))
    compose.containers["archiver"].output("raftify_cli", "archive", "verify", "/data/archive")
    assert "RAFTIFY_SECRET" not in compose.services["archiver"]["environment"]


@pytest.mark.deep
@pytest.mark.hangs_after(600)
@pytest.mark.prints_traceback("urllib.error")  # the health check, until the node is ready
def test_compose_runs_the_example_site(network: Network) -> None:
    need("curl")
    pytest.importorskip("django_tasks_db")
    compose = Compose(network, DEPLOY / "django")
    compose.up()
    web, (port,) = compose.containers["web"], compose.services["web"]["ports"]
    addr = f"127.0.0.1:{port['target']}"
    eventually("the site answers", lambda: web.run("curl", "-fs", "--noproxy", "*", addr).returncode == 0)
    assert web.output("python", str(PROGRAMS / "shop_browser.py"), addr) == "1\n"
    compose.containers["migrate"].output(*compose.command("migrate"))  # as in the next `docker compose up`


def with_custom_image(network: Network) -> Kubernetes:
    recipes = {block.directive: block.text for block in blocks_of("operations", "custom-image.md")}
    (network.directory / "kv.py").write_text(directed("save kv.py")[0].text)
    (network.directory / "pod.py").write_text(recipes["save pod.py"])
    cluster = Kubernetes(network, "kit")
    cluster.entrypoint = json.loads(recipes["run pod.py"].removeprefix("ENTRYPOINT").replace("/app", ".."))
    return cluster


@pytest.mark.deep
def test_the_manifests_run_an_image_with_another_state_machine(network: Network) -> None:
    need("kubectl", "curl")
    cluster = with_custom_image(network)
    for number in range(3):
        cluster.start(number)
        cluster.publish(number)
    cluster.wait_for("readinessProbe", 0, 1, 2)

    cluster.stop(2)
    shutil.rmtree(cluster.pods["raftify-2"].mounts["/data"])
    cluster.apply("3=raftify-2", "4=raftify-2")
    cluster.start(2)
    cluster.publish(2)
    cluster.run_script("replace")
    cluster.wait_for("readinessProbe", 2)
    cluster.pods["raftify-2"].output("raftify_cli", "health", "--timeout=60")
    assert "role" in cluster.create_app().run("raftify_cli", "snapshot", "save", "denied.snapshot").stderr


@pytest.mark.deep
def test_the_manifests_run_with_certificates(network: Network) -> None:
    need("kubectl", "curl")
    cluster = Kubernetes(network, "kit")
    cluster.use_certificates()
    for number in range(3):
        cluster.start(number)
        cluster.publish(number)
    cluster.wait_for("readinessProbe", 0, 1, 2)

    Container.start(*cluster.create_archiver())
    cluster.wait_for("readinessProbe", "archiver-0")

    variables = {"RAFTIFY_TLS_CERT": "app.pem", "RAFTIFY_TLS_KEY": "app-key.pem", "RAFTIFY_TLS_CA": "ca.pem"}
    variables |= cluster.objects["ConfigMap", "raftify"]["data"]
    app = Container(network, "app", variables, {"/tls": cluster.overlay / "tls"}, workdir="/tls")
    app.output("raftify_cli", "set", "config", "colour", "blue")
    assert "role" in app.run("raftify_cli", "snapshot", "save", "denied.snapshot").stderr


@pytest.mark.deep
@pytest.mark.hangs_after(600)
@pytest.mark.parametrize(("kind", "order"), [("kit", (2, 0, 1)), ("sql", (1, 2, 0)), ("kit", (0, 1, 2))])
def test_kubernetes_keeps_writes_through_restarts_a_lost_volume_and_a_restore(
    kind: str, order: tuple[int, ...], network: Network
) -> None:
    need("kubectl", "curl")
    cluster = Kubernetes(network, kind)

    # The first start: the pods are alive but not ready until their names resolve.
    for number in order:
        cluster.start(number)
        cluster.wait_for("livenessProbe", number)
    assert not cluster.passes(order[0], "readinessProbe")
    for number in order:
        cluster.publish(number)
    cluster.wait_for("readinessProbe", 0, 1, 2)
    assert json.loads(cluster.nodes[2].wait_for_line("serves at"))["node_id"] == 3

    app = cluster.create_app()
    assert "role" in app.run("raftify_cli", "snapshot", "save", "denied.snapshot").stderr
    port = cluster.stateful_set["spec"]["template"]["metadata"]["annotations"]["prometheus.io/port"]
    metrics = app.output("curl", "-fs", "--noproxy", "*", f"http://{cluster.pods['raftify-0'].address}:{port}/metrics")
    assert "raftify_has_leader" in metrics

    archiver = Container.start(*cluster.create_archiver())
    cluster.wait_for("livenessProbe", "archiver-0")
    cluster.wait_for("readinessProbe", "archiver-0")

    # A rolling restart under writes. Each pod's name still resolves to its old address when it starts.
    writer = cluster.start_writer(app)
    for number in (2, 1, 0):
        cluster.stop(number)
        cluster.start(number)
        cluster.wait_for("livenessProbe", number)
        cluster.publish(number)
        cluster.wait_for("readinessProbe", number)
    total = cluster.stop_writer(writer)
    assert cluster.total() == total

    # A lost volume. Each case loses another one.
    lost, *others = order
    cluster.stop(lost)
    shutil.rmtree(cluster.pods[f"raftify-{lost}"].mounts["/data"])
    cluster.apply(f"{lost + 1}=raftify-{lost}", f"4=raftify-{lost}")
    cluster.start(lost)
    cluster.publish(lost)
    cluster.wait_for("livenessProbe", lost)
    cluster.wait_for("readinessProbe", *others)
    cluster.run_script("replace", ("3 4 raftify-2", f"{lost + 1} 4 raftify-{lost}"))
    cluster.wait_for("readinessProbe", lost)
    assert cluster.total() == total

    # The data is deleted by mistake.
    before = datetime.now(UTC).isoformat()
    app.output("raftify_cli", *(["sql", "DELETE FROM numbers"] if kind == "sql" else ["counter", "delete", "numbers"]))

    # The restore.
    archiver.interrupt(signal.SIGTERM)
    assert archiver.wait(TIMEOUT) == 0
    for number in range(3):
        cluster.stop(number)
    cluster.apply("# components:", "components:")
    for number in range(3):
        assert cluster.create_pod(f"raftify-{number}", cluster.template)[1] == ["sleep", "infinity"]
    assert cluster.create_archiver()[1] == ["sleep", "infinity"]
    cluster.run_script("restore", time=before)
    cluster.apply("components:", "# components:")
    for number in order:
        cluster.start(number)
        cluster.publish(number)
    cluster.wait_for("readinessProbe", 0, 1, 2)
    assert cluster.total() == total
    cluster.pods["raftify-0"].output("raftify_cli", "health", "--timeout=60")


@pytest.mark.deep
@pytest.mark.parametrize("kind", ["kit", "sql"])
def test_serve_without_peers_restarts_with_its_data(kind: str, network: Network) -> None:
    """Its port is fixed, so it needs its own network."""
    host = Container(network, "laptop", {}, {})
    options = ["--sql"] if kind == "sql" else []
    node = ContainerNode("127.0.0.1:7001", lambda: (host, ["raftify_cli", "serve", *options]))
    node.start()
    check_restarts([node], INCREMENTS[kind])


@pytest.mark.deep
@pytest.mark.hangs_after(600)
@pytest.mark.parametrize(("kind", "folder"), [("kit", "."), ("sql", "django")])
def test_compose_restarts_with_its_data_and_members(kind: str, folder: str, network: Network) -> None:
    compose = Compose(network, DEPLOY / folder)

    def service(name: str) -> tuple[Container, list[str]]:
        return compose.containers[name], compose.command(name)

    names = [f"raftify-{number}" for number in range(3)]
    nodes = [ContainerNode(f"{name}:7001", partial(service, name)) for name in names]
    for node in nodes:
        node.start()
    check_restarts(nodes, INCREMENTS[kind])


@pytest.mark.deep
@pytest.mark.hangs_after(600)
@pytest.mark.parametrize("kind", INCREMENTS)
def test_kubernetes_restarts_with_its_data_and_members(kind: str, network: Network) -> None:
    """Each start is a new pod, with a new IP address."""
    need("kubectl")
    cluster = with_custom_image(network) if kind == "custom" else Kubernetes(network, kind)

    def new_pod(number: int) -> tuple[Container, list[str]]:
        pod = cluster.create_pod(f"raftify-{number}", cluster.template)
        cluster.publish(number)
        return pod

    peers = cluster.objects["ConfigMap", "raftify"]["data"]["RAFTIFY_SERVE_PEERS"]
    addrs = [peer.partition("=")[2] for peer in peers.split(",")]
    nodes = [ContainerNode(addr, partial(new_pod, number)) for number, addr in enumerate(addrs)]
    for node in nodes:
        node.start()
    check_restarts(nodes, INCREMENTS[kind])
