"""The files in deploy/, and the scripts of docs/operations/containers.md, which lists what these tests leave out."""

from __future__ import annotations

import base64
import json
import os
import re
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from doc_examples import blocks
from locations import ROOT, SUPPORT
from namespaces import PATIENCE, Container, Network
from polling import eventually
from processes import Process, run_command
from skips import need

DEPLOY = ROOT / "deploy"
SCRIPTS = {block.directive: block.text for block in blocks(ROOT / "docs" / "operations" / "containers.md")}
IMAGE = dict(line.split(" ", 1) for line in (DEPLOY / "Dockerfile").read_text().splitlines() if line[:1].isupper())
IMAGE_VARIABLES = dict([IMAGE["ENV"].split("=")])
ENTRYPOINT, CMD = json.loads(IMAGE["ENTRYPOINT"]), json.loads(IMAGE["CMD"])


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    need("raftify_cli")
    with Network(tmp_path) as created:
        yield created


def output(directory: Path, *command: str, **variables: str) -> str:
    done = run_command(command, directory, {**os.environ, **variables}, PATIENCE)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_image_pins_the_tested_dependencies() -> None:
    tested = set(re.findall(r"^\S+==\S+", (ROOT / "tests" / "requirements.txt").read_text(), re.MULTILINE))
    assert set((DEPLOY / "requirements.txt").read_text().splitlines()[1:]) <= tested


@pytest.mark.deep
@pytest.mark.parametrize("sql", ["", "true"])
def test_compose_starts_a_healthy_cluster(sql: str, network: Network, tmp_path: Path) -> None:
    need("docker-compose")
    services = json.loads(output(DEPLOY, "docker-compose", "config", "--format=json", RAFTIFY_SERVE_SQL=sql))[
        "services"
    ]
    containers = {}
    for name, service in services.items():
        mounts = {volume["target"]: tmp_path / volume["source"] for volume in service["volumes"]}
        containers[name] = Container(network, service["hostname"], IMAGE_VARIABLES | service["environment"], mounts)
        network.publish(name, containers[name].address)
        containers[name].start(ENTRYPOINT + CMD)
    for name, container in containers.items():
        check = services[name]["healthcheck"]["test"][1:]
        eventually(f"{name} is healthy", lambda one=container, check=check: one.run(*check).returncode == 0)
    container.output("raftify_cli", "health", "--timeout=60")
    container.output("raftify_cli", *(["sql", "SELECT 1"] if sql else ["set", "config", "colour", "blue"]))


class Kubernetes:
    """Runs the pods of an overlay."""

    def __init__(self, network: Network, kind: str) -> None:
        self.network, self.kind = network, kind
        self.overlay = shutil.copytree(DEPLOY, network.directory / "deploy", ignore=shutil.ignore_patterns("tls"))
        self.overlay /= f"kubernetes/{kind}"
        self.pods: dict[str, Container] = {}
        self.nodes: dict[int, Process] = {}
        self.run_script("certificates")
        self.apply()

    def apply(self, old: str = "", new: str = "") -> None:
        """Edits the kustomization, and renders it for the pods that start from now on."""
        file = self.overlay / "kustomization.yaml"
        assert old in file.read_text()
        file.write_text(file.read_text().replace(old, new))
        rendered = pytest.importorskip("yaml").safe_load_all(output(self.overlay, "kubectl", "kustomize"))
        self.objects = {(one["kind"], one["metadata"]["name"]): one for one in rendered}
        self.stateful_set = self.objects["StatefulSet", "raftify"]
        self.template = self.stateful_set["spec"]["template"]["spec"]

    def create_pod(self, name: str, spec: dict[str, Any]) -> tuple[Container, list[str]]:
        """Returns the pod's container, and its command."""
        (container,) = spec["containers"]
        volumes = {volume["name"]: volume for volume in spec["volumes"]}
        variables, mounts, files = dict(IMAGE_VARIABLES), {}, {}
        for source in container["envFrom"]:
            variables |= self.objects["ConfigMap", source["configMapRef"]["name"]]["data"]
        variables |= {one["name"]: one["value"] for one in container.get("env", [])}
        for mount in container["volumeMounts"]:
            volume = volumes.get(mount["name"], {})
            claim = volume.get("persistentVolumeClaim", {}).get("claimName", f"{mount['name']}-{name}")
            mounts[mount["mountPath"]] = directory = self.network.directory / claim
            directory.mkdir(exist_ok=True)
            if "configMap" in volume:
                for key, text in self.objects["ConfigMap", volume["configMap"]["name"]]["data"].items():
                    files[directory / key] = text
            if "secret" in volume:
                for key, data in self.objects["Secret", volume["secret"]["secretName"]]["data"].items():
                    files[directory / key] = base64.b64decode(data).decode()
        self.pods[name] = pod = Container(self.network, name, variables, mounts)
        for path, text in files.items():
            path.write_text(pod.translate(text))
        return pod, container.get("command", ENTRYPOINT) + container.get("args", [])

    def start(self, number: int) -> None:
        pod, command = self.create_pod(f"raftify-{number}", self.template)
        self.nodes[number] = pod.start(command)

    def publish(self, number: int) -> None:
        domain = f"{self.stateful_set['spec']['serviceName']}.{self.stateful_set['metadata']['namespace']}.svc"
        self.network.publish(f"raftify-{number}.{domain}", self.pods[f"raftify-{number}"].address)

    def stop(self, number: int) -> None:
        self.nodes[number].interrupt(signal.SIGTERM)
        assert self.nodes[number].wait(self.template["terminationGracePeriodSeconds"]) == 0
        self.pods[f"raftify-{number}"].remove()

    def passes(self, number: int, probe: str) -> bool:
        (container,), pod = self.template["containers"], self.pods[f"raftify-{number}"]
        request = container[probe]["httpGet"]
        (port,) = [one["containerPort"] for one in container["ports"] if one["name"] == request["port"]]
        return pod.run("curl", "-fs", "--noproxy", "*", f"http://{pod.address}:{port}{request['path']}").returncode == 0

    def wait_for(self, probe: str, *numbers: int) -> None:
        for number in numbers:
            eventually(f"the {probe} of pod {number} passes", lambda number=number: self.passes(number, probe))

    def run_script(self, name: str, edit: tuple[str, str] = ("", ""), **variables: str) -> None:
        cases = "".join(
            f"{pod}) {one.shell_command('/data' if '/data' in one.mounts else '/backups')};; "
            for pod, one in self.pods.items()
        )
        shim = f'kubectl() {{ shift; [ "$1" != -i ] || shift; local name=$1; shift 2; case $name in {cases} *) false;; esac; }}'
        assert edit[0] in SCRIPTS[name]
        script = SCRIPTS[name].replace(*edit).replace("raftify-kit", f"raftify-{self.kind}")
        output(self.overlay, "bash", "-ec", f"{shim}\n{script}", **variables)

    def total(self) -> int:
        query = ["sql", "SELECT count(*) FROM numbers"] if self.kind == "sql" else ["counter", "show", "numbers"]
        (number,) = re.findall(r"\d+", self.pods["raftify-2"].output("raftify_cli", *query))
        return int(number)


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
    assert json.loads(cluster.nodes[2].wait_for_line("serves at", PATIENCE))["node_id"] == 3

    variables = cluster.objects["ConfigMap", "raftify"]["data"] | {
        f"RAFTIFY_TLS_{name}": f"/tls/{file}.pem"
        for name, file in {"CERT": "app", "KEY": "app-key", "CA": "ca"}.items()
    }
    app = Container(network, "app", variables, {"/tls": cluster.overlay / "tls"})
    assert "role" in app.run("raftify_cli", "snapshot", "save", "denied.snapshot").stderr
    port = cluster.stateful_set["spec"]["template"]["metadata"]["annotations"]["prometheus.io/port"]
    metrics = app.output("curl", "-fs", "--noproxy", "*", f"http://{cluster.pods['raftify-0'].address}:{port}/metrics")
    assert "raftify_has_leader" in metrics

    # A rolling restart under writes. Each pod's name still resolves to its old address when it starts.
    writer = app.start(["python", str(SUPPORT / "programs" / "deployed_writer.py")])
    writer.wait_for_line("written", PATIENCE)
    for number in (2, 1, 0):
        cluster.stop(number)
        cluster.start(number)
        cluster.wait_for("livenessProbe", number)
        cluster.publish(number)
        cluster.wait_for("readinessProbe", number)
    writer.close_input()
    total = int(writer.wait_for_line("total", PATIENCE).split()[1])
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

    # A backup, which replaces an old one. Then the data is deleted by mistake.
    job = cluster.objects["CronJob", "raftify-backup"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    pod, command = cluster.create_pod("backup", job)
    pod.output("touch", "--date=8 days ago", "/backups/old.snapshot")
    pod.output(*command)
    (backup,) = os.listdir(pod.mounts["/backups"])
    app.output("raftify_cli", *(["sql", "DELETE FROM numbers"] if kind == "sql" else ["counter", "delete", "numbers"]))

    # The restore.
    for number in range(3):
        cluster.stop(number)
    cluster.apply("# components:", "components:")
    for number in range(3):
        assert cluster.create_pod(f"raftify-{number}", cluster.template)[1] == ["sleep", "infinity"]
    cluster.create_pod("raftify-restore", cluster.objects["Pod", "raftify-restore"]["spec"])
    cluster.run_script("restore", backup=backup, ids="1 2 3".replace(str(lost + 1), "4"))
    cluster.apply("components:", "# components:")
    for number in order:
        cluster.start(number)
        cluster.publish(number)
    cluster.wait_for("readinessProbe", 0, 1, 2)
    assert cluster.total() == total
    cluster.pods["raftify-0"].output("raftify_cli", "health", "--timeout=60")
