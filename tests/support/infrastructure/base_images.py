"""Stand-ins for the base images of deploy/Dockerfile, so that a build needs no image registry."""

import ast
import re
import shutil
import sys
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support.infrastructure.buildah import Buildah
from support.locations import PROGRAMS

_PATH = "/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin"
_PIP_SETTINGS = {"index-url", "extra-index-url", "trusted-host", "proxy", "default-timeout", "cert"}


def create_base_images(buildah: Buildah, dockerfile: Path, wheel: Path) -> None:
    """Stores a stand-in under the name of each base image, with its Python and Debian versions."""
    rust, python, slim = re.findall(r"^FROM (\S+:\S+)", dockerfile.read_text(), re.MULTILINE)
    version, suite = python.removeprefix("python:").split("-")
    assert slim == f"python:{version}-slim-{suite}", "one stand-in replaces both Python images"

    with _new_image(buildah, rust) as root:
        _install_toolchain(root, wheel)
    with _new_image(buildah, python) as root:
        _install_debian(buildah, root, suite)
        _install_python(buildah, root, version)
    buildah.run("tag", python, f"docker.io/library/{slim}")


def pip_options(buildah: Buildah) -> list[str]:
    """Returns the options that give a build this machine's package index. No image stores them."""
    listed = buildah.run_tool(Path(sys.base_prefix, "bin", "python3"), "-m", "pip", "config", "list")
    settings = {}
    for section in ("global", "install", ":env:"):  # in rising precedence
        for name, value in re.findall(rf"^{section}\.([\w-]+)=(.*)", listed, re.MULTILINE):
            if name in _PIP_SETTINGS:
                settings[name] = ast.literal_eval(value).replace("\n", " ")

    file = buildah.directory / "pip.conf"
    options = [f"--volume={file}:/etc/pip.conf:ro"]
    if "cert" in settings:
        options.append(f"--volume={settings['cert']}:/etc/pip.pem:ro")
        settings["cert"] = "/etc/pip.pem"
    file.write_text("[global]\n" + "".join(f"{name} = {value}\n" for name, value in settings.items()))
    return options


@contextmanager
def _new_image(buildah: Buildah, name: str) -> Iterator[Path]:
    """Yields an empty root directory, and then stores it as an image."""
    container = buildah.run("from", "scratch")
    yield Path(buildah.run("mount", container))
    buildah.run("config", f"--env=PATH={_PATH}", container)
    buildah.run("commit", "--rm", container, f"docker.io/library/{name}")


def _install_toolchain(root: Path, wheel: Path) -> None:
    programs = root / "usr/local/cargo/bin"
    programs.mkdir(parents=True)
    for name in ("cargo", "rustc"):
        shutil.copy(PROGRAMS / "prebuilt_cargo.py", programs / name)
    (programs / "strip").symlink_to("/bin/true")  # the wheel's library is already stripped

    with zipfile.ZipFile(wheel) as archive:
        archive.extract("raftify_ffi/libraftify_capi.so.1", root / "usr/local/rustup")


def _install_debian(buildah: Buildah, root: Path, suite: str) -> None:
    """Uses apt's mirror. If apt knows none for Debian, as on Ubuntu, debootstrap uses its default."""
    mirrors = buildah.run_tool("apt-get", "indextargets", "--format=$(REPO_URI)", "Label: Debian")
    buildah.run_tool("debootstrap", "--variant=minbase", suite, root, *mirrors.split()[:1])

    # vfs copies every file for every layer.
    for unused in ("var/cache/apt", "var/lib/apt", "usr/share/doc", "usr/share/locale", "usr/share/man"):
        shutil.rmtree(root / unused)


def _install_python(buildah: Buildah, root: Path, version: str) -> None:
    """Uses conda-forge's build, because Debian's own Python is too old for the pinned Django."""
    prefix = root / "usr/local"
    shutil.rmtree(prefix)
    location = [f"--prefix={prefix}", "--relocate-prefix=/usr/local", "--always-copy"]
    packages = ["--override-channels", "--channel=conda-forge", f"python={version}", "pip"]
    buildah.run_tool("micromamba", "create", "--quiet", "--yes", *location, *packages)

    for unused in ("include", "share/terminfo", "share/man"):
        shutil.rmtree(prefix / unused, ignore_errors=True)
