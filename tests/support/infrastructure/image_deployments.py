"""Runs the files in deploy/ in the built images, with the users and permissions that they ask for."""

import os
import stat
from pathlib import Path
from typing import Any

from support.infrastructure.buildah import Buildah, ImageContainer
from support.infrastructure.deploy_files import Compose, Kubernetes
from support.infrastructure.namespaces import Container, Network


class ImageCompose(Compose):
    def __init__(self, network: Network, directory: Path, buildah: Buildah) -> None:
        self._buildah = buildah
        super().__init__(network, directory)

    def create_container(self, name: str, service: dict[str, Any], mounts: dict[str, Path]) -> Container:
        image = self._buildah.images[service["image"]]
        read_only = {"/"} if service.get("read_only") else set()
        for volume in service["volumes"]:
            target = volume["target"]
            if volume.get("read_only"):
                read_only.add(target)
            if volume["type"] == "volume":
                # Docker gives a new volume the files, owner and mode of the image's directory.
                self._buildah.run_tool("cp", "--archive", f"{image.root}{target}/.", mounts[target])

        for number, target in enumerate(service.get("tmpfs", [])):
            mounts[target] = self.network.directory / f"tmpfs-{number}-{name}"
            mounts[target].mkdir()
            mounts[target].chmod(stat.S_ISVTX | 0o777)

        options = [f"--cap-drop={capability}" for capability in service["cap_drop"]]
        if "working_dir" in service:
            options.append(f"--workingdir={service['working_dir']}")

        return ImageContainer(
            self.network,
            name,
            service["environment"],
            mounts,
            buildah=self._buildah,
            image=image,
            read_only=read_only,
            options=options,
        )


class ImageKubernetes(Kubernetes):
    def __init__(self, network: Network, kind: str, buildah: Buildah) -> None:
        self._buildah = buildah
        super().__init__(network, kind)

    def create_container(
        self, name: str, spec: dict[str, Any], variables: dict[str, str], mounts: dict[str, Path]
    ) -> Container:
        (container,) = spec["containers"]
        security = spec["securityContext"] | container["securityContext"]
        options = [f"--user={security['runAsUser']}:{security['runAsGroup']}"]
        options += [f"--cap-drop={capability}" for capability in security["capabilities"]["drop"]]

        read_only = {mount["mountPath"] for mount in container["volumeMounts"] if mount.get("readOnly")}
        if security["readOnlyRootFilesystem"]:
            read_only.add("/")

        return ImageContainer(
            self.network,
            name,
            variables,
            mounts,
            buildah=self._buildah,
            image=self._buildah.images[container["image"]],
            read_only=read_only,
            options=options,
        )

    def create_pod(self, name: str, spec: dict[str, Any]) -> tuple[Container, list[str]]:
        """Also gives the volumes to root and to the pod's `fsGroup`, as a kubelet does."""
        pod, command = super().create_pod(name, spec)
        group = spec["securityContext"]["fsGroup"]
        secrets = {volume["name"]: volume.get("secret") for volume in spec["volumes"]}

        for mount in spec["containers"][0]["volumeMounts"]:
            directory = pod.mounts[mount["mountPath"]]
            os.chown(directory, 0, group)
            directory.chmod(stat.S_ISGID | 0o775)
            if secret := secrets.get(mount["name"]):
                for file in directory.iterdir():
                    os.chown(file, 0, group)
                    file.chmod(secret["defaultMode"])
        return pod, command
