"""Builds deploy/Dockerfile, and runs it. docs/contributing/deep-tests.md lists what is not tested."""

import json
import os
import zipfile
from datetime import UTC, datetime
from pathlib import Path

import pytest

from support.infrastructure.base_images import create_base_images, pip_options
from support.infrastructure.buildah import Buildah
from support.infrastructure.deploy_files import CMD, DEPLOY, ENTRYPOINT, Kubernetes
from support.infrastructure.image_deployments import ImageCompose, ImageKubernetes
from support.infrastructure.namespaces import Container, Network
from support.infrastructure.wheels import built_wheel
from support.locations import PROGRAMS, ROOT
from support.plugins.skips import need
from support.polling import eventually
from support.running.processes import Process

USER = 10001


@pytest.mark.deep
@pytest.mark.hangs_after(3600)
@pytest.mark.prints_traceback("urllib.error")  # the health check, until the node is ready
def test_the_image_runs_the_manifests_and_keeps_its_data_through_an_update(tmp_path: Path) -> None:
    """The checks share one test, because the build takes most of the time."""
    need("buildah", "debootstrap", "apt-get", "micromamba", "pgrep")
    need("docker-compose", "kubectl", "curl", "raftify_cli")
    if os.geteuid() != 0:
        pytest.skip("debootstrap needs root")
    Network(tmp_path).close()  # without namespaces, this skips the test before the build
    wheel = built_wheel()

    with Buildah(tmp_path / "buildah") as buildah:
        create_base_images(buildah, DEPLOY / "Dockerfile", wheel)
        build_images(buildah)
        check_contents(buildah, wheel)

        for check in (check_compose, check_example_site, check_kubernetes):
            directory = tmp_path / check.__name__
            directory.mkdir()
            with Network(directory) as network:
                check(network, buildah)

    assert not buildah.directory.exists()


def build_images(buildah: Buildah) -> None:
    arguments = [*pip_options(buildah), f"--file={DEPLOY / 'Dockerfile'}", ROOT]
    buildah.build("localhost/raftify:local", *arguments)
    buildah.build("localhost/raftify:django", "--target=django", *arguments)


def check_contents(buildah: Buildah, wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        files = archive.namelist()

    for image in buildah.images.values():
        assert (image.config["Entrypoint"], image.config["Cmd"]) == (ENTRYPOINT, CMD)
        buildah.run("run", image.working_container, "pip", "check")

        # A file that the build context lacks would be left out without an error.
        packages = next(image.root.glob("usr/local/lib/python3.*/site-packages"))
        assert [file for file in files if not (packages / file).exists()] == []
        assert list((image.root / "tmp").iterdir()) == []


def check_restrictions(node: Container) -> None:
    assert "CapEff:\t0000000000000000" in node.output("cat", "/proc/self/status")
    assert "Read-only file system" in node.run("touch", "/var/tmp/file").stderr
    owners = [path.stat().st_uid for path in (node.mounts["/data"] / "logs").iterdir()]
    assert set(owners) == {USER}


def check_compose(network: Network, buildah: Buildah) -> None:
    compose = ImageCompose(network, DEPLOY, buildah)
    compose.up()
    first, last = compose.containers["raftify-0"], compose.containers["raftify-2"]
    check_restrictions(first)

    first.output("raftify_cli", "set", "config", "colour", "blue")
    assert "blue" in last.output("raftify_cli", "get", "config", "colour")
    compose.containers["archiver"].output("raftify_cli", "archive", "verify", "/data/archive")


def check_example_site(network: Network, buildah: Buildah) -> None:
    compose = ImageCompose(network, DEPLOY / "django", buildah)
    compose.up()
    check_restrictions(compose.containers["raftify-0"])

    web, (port,) = compose.containers["web"], compose.services["web"]["ports"]
    eventually("the site answers", lambda: web.answers(port["target"], "/"))
    browser = ["python", str(PROGRAMS / "shop_browser.py"), f"127.0.0.1:{port['target']}"]
    order = web.run_outside(*browser)
    assert order.stdout == "1\n", order.stderr


def check_kubernetes(network: Network, buildah: Buildah) -> None:
    cluster = ImageKubernetes(network, "sql", buildah)
    start_pods(cluster, 0, 1, 2)
    check_restrictions(cluster.pods["raftify-0"])

    archiver_pod, command = cluster.create_archiver()
    archiver = archiver_pod.start(command)
    cluster.wait_for("livenessProbe", "archiver-0")
    cluster.wait_for("readinessProbe", "archiver-0")

    writer = cluster.start_writer(cluster.create_app())
    update_pods(cluster, writer)
    total = cluster.stop_writer(writer)
    check_numbers(cluster, total)

    before_deletion = datetime.now(UTC).isoformat()
    cluster.pods["raftify-0"].output("raftify_cli", "sql", "--timeout=60", "DELETE FROM numbers")
    archiver_pod.terminate(archiver)
    assert archiver.wait() == 0
    restore(cluster, before_deletion)
    check_numbers(cluster, total)


def start_pods(cluster: Kubernetes, *numbers: int) -> None:
    for number in numbers:
        cluster.start(number)
        cluster.publish(number)
    cluster.wait_for("livenessProbe", *numbers)
    cluster.wait_for("readinessProbe", *numbers)

    pod = cluster.pods["raftify-0"]
    eventually("the cluster is healthy", lambda: pod.run("raftify_cli", "health").returncode == 0)


def update_pods(cluster: Kubernetes, writer: Process) -> None:
    """Changes to the other image, in the order of apply.sh. Each pod misses some writes."""
    cluster.apply("newTag: local", "newTag: django")
    for number in (2, 1, 0):
        name = f"raftify-{number}"
        assert cluster.pods[name].run("which", "django-admin").returncode == 1
        cluster.stop(number)
        writer.wait_for_line(f"written {len(writer.output) + 10}")
        start_pods(cluster, number)
        assert cluster.pods[name].run("which", "django-admin").returncode == 0


def restore(cluster: Kubernetes, time: str) -> None:
    """Runs the manual's script, which depends on the image's tools and the volumes' permissions."""
    for number in range(3):
        cluster.stop(number)

    cluster.apply("# components:", "components:")
    for number in range(3):
        cluster.create_pod(f"raftify-{number}", cluster.template)
    cluster.create_archiver()
    cluster.run_script("restore", time=time)

    cluster.apply("components:", "# components:")
    start_pods(cluster, 0, 1, 2)


def check_numbers(cluster: Kubernetes, total: int) -> None:
    """Checks that the cluster has each acknowledged write once, and that the nodes agree."""
    pod = cluster.pods["raftify-0"]
    query = "SELECT number FROM numbers ORDER BY rowid"
    rows = json.loads(pod.output("raftify_cli", "sql", "--output=json", "--timeout=60", query))
    assert [row["number"] for row in rows] == list(range(1, total + 1))
    pod.output("raftify_cli", "verify", "--timeout=60")
