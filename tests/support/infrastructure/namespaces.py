"""Runs containers' commands without a container engine, on a private network of new Linux namespaces."""

import re
import shlex
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

import pytest

from support.plugins.skips import need
from support.polling import TIMEOUT
from support.running.processes import Process, run_command


class Network(ExitStack):
    """A bridge in its own namespace, with no route to any other network. Names resolve only after `publish`."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        need("ip", "unshare", "nsenter")
        if run_command(["unshare", "--net", "--uts", "--mount", "true"], directory).returncode:
            pytest.skip("creating namespaces is not permitted")
        self.directory = directory
        self._names: dict[str, str] = {}
        self._count = 0
        (directory / "hosts").write_text("")
        (directory / "nsswitch.conf").write_text("hosts: files\n")
        self._bridge = self._hold("ip link add hub type bridge; ip link set hub up")

    def _hold(self, setup: str) -> Process:
        script = f"{setup}; echo created; exec cat"
        holder = Process(["unshare", "--net", "--uts", "--mount", "sh", "-ec", script], self.directory)
        self.enter_context(holder).wait_for_line("created")
        return holder

    def _run_in(self, holder: Process, script: str) -> None:
        done = run_command(["nsenter", f"--target={holder.pid}", "--net", "sh", "-ec", script], self.directory)
        assert done.returncode == 0, done.stderr

    def add_host(self, name: str) -> tuple[Process, str]:
        """Returns the process that holds a new host's namespaces, and its new IP address."""
        self._count += 1
        link, address = f"link{self._count}", f"192.0.2.{self._count}"
        holder = self._hold(
            f"echo {name} > /proc/sys/kernel/hostname; "
            "mount --bind hosts /etc/hosts; mount --bind nsswitch.conf /etc/nsswitch.conf"
        )
        self._run_in(
            self._bridge,
            f"ip link add {link} type veth peer name eth0 netns {holder.pid}; ip link set {link} master hub up",
        )
        self._run_in(holder, f"ip link set lo up; ip address add {address}/24 dev eth0; ip link set eth0 up")
        return holder, address

    def set_link(self, address: str, is_up: bool) -> None:
        """Connects a host, or silently drops its packets."""
        link = f"link{address.rpartition('.')[2]}"
        self._run_in(self._bridge, f"ip link set {link} {'master hub' if is_up else 'nomaster'}")

    def publish(self, name: str, address: str) -> None:
        self._names[name] = address
        (self.directory / "hosts").write_text("".join(f"{ip} {host}\n" for host, ip in self._names.items()))


class Container:
    """A host on a `Network`. `mounts` maps paths in its commands and variables to the directories that replace them."""

    def __init__(
        self, network: Network, name: str, variables: Mapping[str, str], mounts: Mapping[str, Path], workdir: str = ""
    ) -> None:
        self._network, self.mounts = network, mounts
        self._workdir = self.translate(workdir) or network.directory
        self._holder, self.address = network.add_host(name)
        self._variables = [f"{key}={self.translate(value)}" for key, value in variables.items()]

    def translate(self, text: str) -> str:
        paths = rf"(?<![\w/])({'|'.join(self.mounts)})\b"
        return re.sub(paths, lambda path: str(self.mounts[path[0]]), text) if self.mounts else text

    def _prefix(self) -> list[str]:
        enter = ["nsenter", f"--target={self._holder.pid}", "--net", "--uts", "--mount"]
        return [*enter, "env", f"--chdir={self._workdir}", *self._variables]

    def start(self, command: Sequence[str]) -> Process:
        process = Process([*self._prefix(), *map(self.translate, command)], self._network.directory)
        self._network.enter_context(process)
        self._network.callback(process.kill_group)
        return process

    def terminate(self, process: Process) -> None:
        """Sends SIGTERM to a command that `start` has started."""
        process.interrupt(signal.SIGTERM)

    def run_outside(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Runs a program of this machine, and shares only the container's network with it."""
        enter = ["nsenter", f"--target={self._holder.pid}", "--net"]
        return run_command([*enter, *command], self._network.directory)

    def answers(self, port: int, path: str) -> bool:
        url = f"http://{self.address}:{port}{path}"
        return self.run_outside("curl", "-fs", "--noproxy", "*", url).returncode == 0

    def run(self, *command: str) -> subprocess.CompletedProcess[str]:
        return run_command([*self._prefix(), *map(self.translate, command)], self._network.directory, timeout=TIMEOUT)

    def output(self, *command: str) -> str:
        done = self.run(*command)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def shell_command(self) -> str:
        """Returns shell code that runs "$@" in this container. Paths in it are not translated."""
        return f'exec {shlex.join(self._prefix())} "$@"'

    def remove(self) -> None:
        self._holder.close()
