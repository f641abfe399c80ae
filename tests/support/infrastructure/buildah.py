"""Builds and runs images with buildah, in a chroot, so that no container engine is needed."""

import json
import os
import signal
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from support.infrastructure import wheels
from support.infrastructure.namespaces import Container, Network
from support.running.processes import Process

#: Holds the namespaces until its input ends, which also happens if pytest is killed. The kernel
#: then ends their processes and mounts, so that only files are left to delete.
_HOLDER = """
unshare --pid --fork --mount-proc sh -c 'echo created; cat; exit'
rm -rf --one-file-system "$0"
"""
#: `buildah run` has no --read-only. It creates and deletes a file in /run, so each command gets its own.
_MOUNT_ROOT = 'mount --bind -o {mode} "$0" "$0"; mount -t tmpfs -o mode=755 run "$0/run"; exec "$@"'
#: Buildah's default limits are above the hard limits of some machines.
_LIMITS = ["--ulimit=nofile=4096:4096", "--ulimit=nproc=4096:4096"]


def _child_of(pid: int) -> int:
    return int(wheels.run(["pgrep", "--parent", str(pid)], Path("/")))


@dataclass(frozen=True)
class Image:
    """An unpacked image. Its containers share `root`, because vfs would copy it for each."""

    working_container: str
    root: Path
    config: dict[str, Any]


class Buildah(ExitStack):
    """Keeps its storage in `directory`, which it creates and always deletes."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory
        self.images: dict[str, Image] = {}
        (directory / "tmp").mkdir(parents=True)

        holder = self.enter_context(Process(["sh", "-c", _HOLDER, str(directory)], directory.parent))
        self.callback(holder.wait, wheels.PATIENCE)  # the deletion takes minutes on a busy disk
        self.callback(holder.close_input)
        holder.wait_for_line("created")

        #: The prefix that runs a command in the namespaces.
        self.enter = ["nsenter", f"--target={_child_of(_child_of(holder.pid))}", "--pid", "--mount"]
        self.command = [
            "env",
            f"TMPDIR={directory / 'tmp'}",
            "BUILDAH_ISOLATION=chroot",
            "buildah",
            "--storage-driver=vfs",
            f"--root={directory / 'storage'}",
            f"--runroot={directory / 'run'}",
        ]

    def run_tool(self, *command: str | Path) -> str:
        """Runs a program of this machine, whose mounts and processes must not outlive the test."""
        return wheels.run([*self.enter, *map(str, command)], self.directory).strip()

    def run(self, *arguments: str | Path) -> str:
        return self.run_tool(*self.command, *arguments)

    def build(self, name: str, *arguments: str | Path) -> None:
        """Builds an image, and adds it to `images`."""
        options = ["--pull-never", *_LIMITS]
        self.run("build", *options, f"--tag={name}", *arguments)

        container = self.run("from", *options, name)
        config = json.loads(self.run("inspect", container))["OCIv1"]["config"]
        self.images[name] = Image(container, Path(self.run("mount", container)), config)


class ImageContainer(Container):
    """A host whose commands run in an image.

    Args:
        read_only: The mount points that cannot be written, which may include "/".
        options: Further options of `buildah run`.
    """

    def __init__(
        self,
        network: Network,
        name: str,
        variables: Mapping[str, str],
        mounts: Mapping[str, Path],
        *,
        buildah: Buildah,
        image: Image,
        read_only: set[str],
        options: Sequence[str],
    ) -> None:
        super().__init__(network, name, variables, mounts)
        self._buildah, self._image = buildah, image
        self._mount_root = _MOUNT_ROOT.format(mode="ro" if "/" in read_only else "rw")

        self._options = [f"--hostname={name}", "--no-hosts", *options]
        self._options += [f"--env={variable}" for variable in self._variables]
        for file in ("hosts", "nsswitch.conf"):
            self._options.append(f"--volume={network.directory / file}:/etc/{file}:ro")
        for target, source in mounts.items():
            mode = "ro" if target in read_only else "rw"
            self._options.append(f"--volume={source}:{target}:{mode}")
            (image.root / target.lstrip("/")).mkdir(parents=True, exist_ok=True)

    def translate(self, text: str) -> str:
        """Changes nothing, because the volumes are mounted at their real paths."""
        return text

    def _prefix(self) -> list[str]:
        prefix = [*self._buildah.enter, f"--net=/proc/{self._holder.pid}/ns/net"]
        prefix += ["unshare", "--mount", "sh", "-ec", self._mount_root, str(self._image.root)]
        run = ["run", *self._options, self._image.working_container, "--"]
        return [*prefix, *self._buildah.command, *run]

    def terminate(self, process: Process) -> None:
        """Signals the command itself, because buildah would kill it."""
        pid = _child_of(process.pid)
        while "buildah" in Path(f"/proc/{pid}/exe").readlink().name:
            pid = _child_of(pid)
        os.kill(pid, signal.SIGTERM)
