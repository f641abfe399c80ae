"""Runs what the files in deploy/ describe, as processes in network namespaces."""

import base64
import json
import os
import re
import shutil
from pathlib import Path
from typing import Any

import pytest

from support.infrastructure.namespaces import Container, Network
from support.locations import PROGRAMS, ROOT
from support.plugins.skips import need
from support.polling import TIMEOUT, eventually
from support.running.doc_examples import blocks
from support.running.operator_pages import code_of
from support.running.processes import Process, run_command

DEPLOY = ROOT / "deploy"
SCRIPTS = {block.directive: block.text for block in blocks(ROOT / "docs" / "operations" / "containers.md")}
_STAGES = {
    stage.split()[2]: dict(line.split(" ", 1) for line in stage.splitlines()[1:] if line[:1].isupper())
    for stage in re.split(r"^FROM ", (DEPLOY / "Dockerfile").read_text(), flags=re.MULTILINE)[1:-1]
}
ENTRYPOINT, CMD = json.loads(_STAGES["node"]["ENTRYPOINT"]), json.loads(_STAGES["node"]["CMD"])
#: `kubectl exec` needs a kubelet, so this runs the script that `create_pod` has written. The rest goes to kubectl.
_KUBECTL = """#!/bin/bash
arguments=("$@")
[ "$1" != --namespace ] || shift 2
[ "$1" = exec ] || exec {kubectl} "${{arguments[@]}}"
[ "$2" != -i ] || shift
exec bash "{directory}/exec-$2" "${{@:4}}"
"""


def image_variables(image: str) -> dict[str, str]:
    stages = ["node", "django"] if image.endswith(":django") else ["node"]
    return dict(pair.split("=") for stage in stages for pair in _STAGES[stage]["ENV"].split())


def output(directory: Path, *command: str, **variables: str) -> str:
    done = run_command(command, directory, {**os.environ, **variables}, TIMEOUT)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


class Compose:
    """Runs the services of a Compose file."""

    def __init__(self, network: Network, directory: Path, **variables: str) -> None:
        need("docker-compose")
        self.network = network
        credentials = network.directory / ".env"
        credentials.write_text(output(DEPLOY, "sh", "credentials.sh"))
        render = ["docker-compose", f"--env-file={credentials}", "config", "--format=json"]
        self.services = json.loads(output(directory, *render, **variables))["services"]
        (built,) = [service for service in self.services.values() if "build" in service]
        assert {service["image"] for service in self.services.values()} == {built["image"]}
        assert Path(built["build"]["context"], built["build"]["dockerfile"]) == DEPLOY / "Dockerfile"
        assert built["build"]["target"] == ("django" if built["image"].endswith(":django") else "node")
        self.containers: dict[str, Container] = {}
        for name, service in self.services.items():
            mounts = {
                volume["target"]: network.directory / volume.get("source", f"tmp-{name}")
                for volume in service["volumes"]
            }
            for mount in mounts.values():
                mount.mkdir(exist_ok=True)
            container = self.create_container(service.get("hostname", name), service, mounts)
            network.publish(name, container.address)
            self.containers[name] = container

    def create_container(self, name: str, service: dict[str, Any], mounts: dict[str, Path]) -> Container:
        variables = image_variables(service["image"]) | service["environment"]
        return Container(self.network, name, variables, mounts, service.get("working_dir", ""))

    def command(self, name: str) -> list[str]:
        entrypoint, command = self.services[name].get("entrypoint"), self.services[name].get("command")
        return (ENTRYPOINT if entrypoint is None else entrypoint) + (command or CMD)

    def up(self) -> None:
        """Starts each service after its dependencies, and waits for the health checks."""
        waiting: dict[str, Any] = dict(self.services)
        while waiting:
            names = [name for name, service in waiting.items() if not waiting.keys() & service.get("depends_on", {})]
            for name in names:
                process = self.containers[name].start(self.command(name))
                if waiting.pop(name)["restart"] == "no":
                    assert process.wait(3 * TIMEOUT) == 0, process.text()
            for name in names:
                if check := self.services[name].get("healthcheck", {}).get("test"):
                    run = self.containers[name].run
                    eventually(f"{name} is healthy", lambda run=run, check=check: run(*check[1:]).returncode == 0)


class Kubernetes:
    """Runs the pods of an overlay."""

    def __init__(self, network: Network, kind: str) -> None:
        self.network, self.kind = network, kind
        own_files = shutil.ignore_patterns("credentials", "tls")
        self.overlay = shutil.copytree(DEPLOY, network.directory / "deploy", ignore=own_files)
        self.overlay /= f"kubernetes/{kind}"
        self.pods: dict[str, Container] = {}
        self._specs: dict[str, dict[str, Any]] = {}
        self.nodes: dict[int, Process] = {}
        self.entrypoint = ENTRYPOINT
        self.kubeconfig: Path | None = None
        output(self.overlay, "sh", "-ec", SCRIPTS["credentials"])
        self.apply()

    def use_certificates(self) -> None:
        """Follows the guide to certificates."""
        script = code_of("certificates for Kubernetes").replace("raftify-kit", f"raftify-{self.kind}")
        output(self.overlay, "sh", "-ec", script)
        text = (self.overlay / "kustomization.yaml").read_text()
        self.apply(text[text.index("secretGenerator:") :], code_of("kustomization with certificates"))

    def edit(self, old: str, new: str) -> None:
        file = self.overlay / "kustomization.yaml"
        assert old in file.read_text()
        file.write_text(file.read_text().replace(old, new))

    def apply(self, old: str = "", new: str = "") -> None:
        """Edits the kustomization, and renders it for the pods that start from now on."""
        self.edit(old, new)
        rendered = pytest.importorskip("yaml").safe_load_all(output(self.overlay, "kubectl", "kustomize"))
        self.objects = {(one["kind"], one["metadata"]["name"]): one for one in rendered}
        self.stateful_set = self.objects["StatefulSet", "raftify"]
        self.template = self.stateful_set["spec"]["template"]["spec"]

    def create_pod(self, name: str, spec: dict[str, Any]) -> tuple[Container, list[str]]:
        """Returns the pod's container, and its command."""
        (container,) = spec["containers"]
        self._specs[name] = container
        volumes = {volume["name"]: volume for volume in spec["volumes"]}
        variables, mounts, files = {}, {}, {}
        for source in container["envFrom"]:
            if not source.get("secretRef", {}).get("optional"):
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
        self.pods[name] = pod = self.create_container(name, spec, variables, mounts)
        (self.network.directory / f"exec-{name}").write_text(pod.shell_command())
        for path, text in files.items():
            path.write_text(pod.translate(text))
        command = container.get("command", self.entrypoint) + container.get("args", [])
        return pod, [re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], word) for word in command]

    def create_container(
        self, name: str, spec: dict[str, Any], variables: dict[str, str], mounts: dict[str, Path]
    ) -> Container:
        variables = image_variables(spec["containers"][0]["image"]) | variables
        return Container(self.network, name, variables, mounts, _STAGES["node"]["WORKDIR"])

    def start(self, number: int) -> None:
        pod, command = self.create_pod(f"raftify-{number}", self.template)
        self.nodes[number] = pod.start(command)

    def create_archiver(self) -> tuple[Container, list[str]]:
        spec = self.objects["StatefulSet", "raftify-archiver"]["spec"]["template"]["spec"]
        return self.create_pod("raftify-archiver-0", spec)

    def publish(self, number: int) -> None:
        domain = f"{self.stateful_set['spec']['serviceName']}.{self.stateful_set['metadata']['namespace']}.svc"
        self.network.publish(f"raftify-{number}.{domain}", self.pods[f"raftify-{number}"].address)

    def stop(self, number: int) -> None:
        self.pods[f"raftify-{number}"].terminate(self.nodes[number])
        assert self.nodes[number].wait(self.template["terminationGracePeriodSeconds"]) == 0
        self.pods[f"raftify-{number}"].remove()

    def passes(self, number: int | str, probe: str) -> bool:
        name = f"raftify-{number}"
        container = self._specs[name]
        request = container[probe]["httpGet"]
        (port,) = [one["containerPort"] for one in container["ports"] if one["name"] == request["port"]]
        return self.pods[name].answers(port, request["path"])

    def wait_for(self, probe: str, *numbers: int | str) -> None:
        for number in numbers:
            eventually(f"the {probe} of pod {number} passes", lambda number=number: self.passes(number, probe))

    def shell(self, script: str, status: int = 0, **variables: str) -> str:
        """Runs a script in the overlay's directory, and returns its output."""
        shim = self.network.directory / "bin" / "kubectl"
        shim.parent.mkdir(exist_ok=True)
        real = f"{shutil.which('kubectl')} --cache-dir={shim.parent}/cache" if self.kubeconfig else "false"
        shim.write_text(_KUBECTL.format(kubectl=real, directory=self.network.directory))
        shim.chmod(0o755)
        variables |= {"PATH": f"{shim.parent}:{os.environ['PATH']}", "KUBECONFIG": str(self.kubeconfig)}
        log = self.network.directory / "script.log"
        with Process(
            ["bash", "-ec", f"exec >{log} 2>&1 </dev/null\n{script}"], self.overlay, os.environ | variables
        ) as run:
            try:
                eventually("the script ends", lambda: self.while_waiting() or not run.is_running(), 3 * TIMEOUT)
            finally:
                run.kill_group()
                print(text := log.read_text())
            assert run.wait(TIMEOUT) == status, text
        return text

    def while_waiting(self) -> None:
        """Is called repeatedly while a script runs."""

    def run_script(self, name: str, edit: tuple[str, str] = ("", ""), **variables: str) -> None:
        assert edit[0] in SCRIPTS[name]
        self.shell(SCRIPTS[name].replace(*edit).replace("raftify-kit", f"raftify-{self.kind}"), 0, **variables)

    def create_app(self) -> Container:
        """Returns a host with the application's token."""
        variables = {"RAFTIFY_ACCESS_TOKEN_FILE": "/credentials/app-token"} | self.objects["ConfigMap", "raftify"][
            "data"
        ]
        return Container(self.network, "app", variables, {"/credentials": self.overlay / "credentials"})

    @staticmethod
    def start_writer(app: Container) -> Process:
        writer = app.start(["python", str(PROGRAMS / "deployed_writer.py")])
        writer.wait_for_line("written")
        return writer

    @staticmethod
    def stop_writer(writer: Process) -> int:
        """Returns the number of acknowledged writes. The writer ends at its first error, which fails the test."""
        writer.close_input()
        return int(writer.wait_for_line("total").split()[1])

    def total(self) -> int:
        query = ["sql", "SELECT count(*) FROM numbers"] if self.kind == "sql" else ["counter", "show", "numbers"]
        (number,) = re.findall(r"\d+", self.pods["raftify-2"].output("raftify_cli", *query))
        return int(number)
