"""Kubernetes' real API server and controller manager on loopback, with a stand-in for the scheduler and the kubelets."""

import http.client
import json
import secrets
import ssl
from contextlib import closing
from typing import Any

import trustme

from support.infrastructure.deploy_files import Kubernetes
from support.infrastructure.namespaces import Network
from support.plugins.skips import need
from support.polling import TIMEOUT, eventually
from support.running.processes import Process, free_ports


class ControlPlane(Kubernetes):
    """Runs the pods that the controller creates. Pods start, stop and are probed only during `sync`."""

    def __init__(self, network: Network, kind: str) -> None:
        need("etcd", "kube-apiserver", "kube-controller-manager")
        super().__init__(network, kind)
        self.namespace = f"/api/v1/namespaces/raftify-{kind}"
        self._start_servers()
        #: The uid of each running pod, by its number.
        self.uids: dict[int, str] = {}
        #: For each pod that was stopped: its number, and the other pods whose nodes were running.
        self.stopped: list[tuple[int, set[int]]] = []
        #: The pods that have failed unnoticed. They keep their last status.
        self.unnoticed: set[int] = set()

    def _start_servers(self) -> None:
        directory = self.network.directory / "control-plane"
        directory.mkdir()
        self._port, etcd_port, etcd_peer_port = free_ports(3)
        self._token, ca = secrets.token_hex(), trustme.CA()
        self._tls = ssl.create_default_context(cadata=ca.cert_pem.bytes().decode())
        certificate = ca.issue_cert("127.0.0.1")
        certificate.cert_chain_pems[0].write_to_path(directory / "cert.pem")
        certificate.private_key_pem.write_to_path(directory / "key.pem")
        ca.cert_pem.write_to_path(directory / "ca.pem")
        (directory / "tokens.csv").write_text(f"{self._token},admin,admin,system:masters\n")
        self.kubeconfig = directory / "kubeconfig"
        server = {"server": f"https://127.0.0.1:{self._port}", "certificate-authority": "ca.pem"}
        config = {
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.write_text(json.dumps({"apiVersion": "v1", "kind": "Config", **config}))

        def start(command: str) -> None:
            self.network.enter_context(Process(command.split(), directory))

        etcd, peer = f"http://127.0.0.1:{etcd_port}", f"http://127.0.0.1:{etcd_peer_port}"
        start(
            f"etcd --data-dir=etcd --listen-client-urls={etcd} --advertise-client-urls={etcd} --listen-peer-urls={peer} "
            f"--initial-advertise-peer-urls={peer} --initial-cluster=default={peer}"
        )
        start(
            f"kube-apiserver --etcd-servers={etcd} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 "
            f"--secure-port={self._port} --endpoint-reconciler-type=none --service-cluster-ip-range=192.0.2.0/24 "
            "--tls-cert-file=cert.pem --tls-private-key-file=key.pem --token-auth-file=tokens.csv "
            "--service-account-key-file=cert.pem --service-account-signing-key-file=key.pem "
            "--service-account-issuer=test --disable-admission-plugins=ServiceAccount,StorageObjectInUseProtection"
        )
        eventually("the API server is ready", self._is_ready, 2 * TIMEOUT)
        start(
            "kube-controller-manager --kubeconfig=kubeconfig --secure-port=0 --leader-elect=false "
            "--controllers=statefulset,disruption,garbagecollector"
        )

    def request(self, method: str, path: str, body: object = None) -> tuple[int, bytes]:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": kind}
        with closing(http.client.HTTPSConnection("127.0.0.1", self._port, timeout=TIMEOUT, context=self._tls)) as api:
            api.request(method, path, None if body is None else json.dumps(body), headers)
            reply = api.getresponse()
            return reply.status, reply.read()

    def _is_ready(self) -> bool:
        try:
            return self.request("GET", "/readyz")[0] == 200
        except OSError:
            return False

    def items(self, plural: str) -> dict[str, Any]:
        status, body = self.request("GET", f"{self.namespace}/{plural}")
        assert status == 200, body
        return {item["metadata"]["name"]: item for item in json.loads(body)["items"]}

    def may_evict(self, number: int) -> bool:
        """Returns whether a drain could evict this pod now."""
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": f"raftify-{number}"}}
        status, body = self.request("POST", f"{self.namespace}/pods/raftify-{number}/eviction?dryRun=All", eviction)
        assert status in (201, 429), body
        return status == 201

    def running(self) -> set[int]:
        return {number for number in self.uids if self.nodes[number].is_running()}

    def sync(self) -> set[int]:
        """Does the work of the scheduler and the kubelets once. Returns the pods that are ready."""
        pods = {
            int(name.removeprefix("raftify-")): pod
            for name, pod in self.items("pods?labelSelector=app=raftify").items()
        }
        return {number for number, pod in pods.items() if self._sync_pod(number, pod)}

    def _sync_pod(self, number: int, pod: Any) -> bool:
        name, path = f"raftify-{number}", f"{self.namespace}/pods/raftify-{number}"
        if "deletionTimestamp" in pod["metadata"]:
            if number in self.uids:
                self.stopped.append((number, self.running() - {number}))
                if number in self.running():
                    self.stop(number)
                del self.uids[number]
            self.request("DELETE", path, {"gracePeriodSeconds": 0, "preconditions": {"uid": pod["metadata"]["uid"]}})
            return False
        if number not in self.uids:
            binding = {"metadata": {"name": name}, "target": {"kind": "Node", "name": f"machine-{number}"}}
            assert self.request("POST", f"{path}/binding", binding)[0] == 201
            self.objects |= {("ConfigMap", key): item for key, item in self.items("configmaps").items()}
            container, command = self.create_pod(name, pod["spec"])
            is_broken = pod["spec"]["containers"][0]["image"].endswith(":broken")
            self.nodes[number] = container.start(["false"] if is_broken else command)
            if is_broken:
                assert self.nodes[number].wait() == 1
            self.uids[number] = pod["metadata"]["uid"]
            self.publish(number)
        if number in self.unnoticed:
            return False
        is_ready = number in self.running() and self.passes(number, "readinessProbe")
        conditions = [{"type": "Ready", "status": str(is_ready)}]
        self.request("PATCH", f"{path}/status", {"status": {"phase": "Running", "conditions": conditions}})
        return is_ready

    def wait_until_ready(self, *numbers: int) -> None:
        eventually(f"only the pods {numbers} are ready", lambda: self.sync() == set(numbers))

    def while_waiting(self) -> None:
        self.sync()
