"""`make setup` gets its Python packages wherever pip does, and stores no token.

The real Makefile runs in a project whose dependencies are empty packages, up to the step that compiles the library.
"""

import hashlib
import importlib.metadata
import os
import shutil
import ssl
import sys
import zipfile

import pytest
import trustme

from support.infrastructure.package_index import TOKEN, USER, serving_index
from support.locations import ROOT
from support.plugins.skips import need
from support.running.processes import free_ports, run_command

PACKAGES = ["for_running", "for_testing_extra", "for_build", "for_test"]
PYPROJECT = """
[project]
dependencies = ["for_running"]
optional-dependencies = { testing = ["for_testing_extra"], tls = [], toml = [], django = ["not_on_the_index"] }

[dependency-groups]
build = ["for_build"]
test = ["for_test"]
"""
INDEX_URL = f"https://{USER}:{TOKEN}@{{}}/simple"


def write_empty_wheel(directory, name, source=""):
    with zipfile.ZipFile(directory / f"{name}-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr(f"{name}.py", source)
        wheel.writestr(f"{name}-1.dist-info/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n")
        wheel.writestr(f"{name}-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        wheel.writestr(f"{name}-1.dist-info/RECORD", "")


def repack_installed(directory, name):
    installed = importlib.metadata.distribution(name)
    with zipfile.ZipFile(directory / f"{name}-{installed.version}-py3-none-any.whl", "w") as wheel:
        for file in installed.files:
            if ".." not in file.parts and file.suffix != ".pyc":
                wheel.write(file.locate(), file)


class Project:
    """A checkout, the wheels that it has locked, and a certificate authority for their index."""

    def __init__(self, directory):
        self.directory = directory
        self.venv = directory / ".venv"
        self.wheels = directory / "wheels"
        self.authority = trustme.CA()
        self.ca_file = directory / "ca.pem"
        self.authority.cert_pem.write_to_path(self.ca_file)

        for name in ("wheels", "tests", "engine", "capi", "interop", "sqlite", "include", "raftify_ffi"):
            (directory / name).mkdir()
        shutil.copy(ROOT / "Makefile", directory)
        shutil.copytree(ROOT / "tools", directory / "tools")
        (directory / "pyproject.toml").write_text(PYPROJECT)
        self._lock_wheels()

    def _lock_wheels(self):
        repack_installed(self.wheels, "pip")
        for name in PACKAGES:
            write_empty_wheel(self.wheels, name)

        with (self.directory / "tests/requirements.txt").open("w") as lock:
            for wheel in self.wheels.iterdir():
                name, version, *_ = wheel.name.split("-")
                lock.write(
                    f"{name}=={version} \\\n    --hash=sha256:{hashlib.sha256(wheel.read_bytes()).hexdigest()}\n"
                )

    def tls_index(self, client_certificates=ssl.CERT_NONE):
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.verify_mode = client_certificates
        self.authority.issue_cert("127.0.0.1").configure_cert(tls)
        self.authority.configure_trust(tls)
        return serving_index(self.wheels, tls)

    def make(self, **variables):
        """Ignores this machine's settings for pip, and those of a make that runs the tests."""
        environment = {"PATH": os.environ["PATH"], "PIP_CONFIG_FILE": os.devnull, "PIP_NO_CACHE_DIR": "1"}
        environment.update({name: str(value) for name, value in variables.items()})
        command = ["make", ".venv/.test-packages", f"PYTHON={sys.executable}"]
        return run_command(command, self.directory, environment, timeout=280)

    def check_setup(self, **variables):
        done = self.make(**variables)
        assert done.returncode == 0, done.stderr
        imported = run_command([str(self.venv / "bin/python"), "-c", f"import {', '.join(PACKAGES)}"], self.directory)
        assert imported.returncode == 0, imported.stderr

        assert TOKEN not in done.stdout + done.stderr
        assert [file for file in self.venv.rglob("*") if file.is_file() and TOKEN.encode() in file.read_bytes()] == []


@pytest.fixture
def project(tmp_path):
    need("make", "cargo", "cc")
    return Project(tmp_path)


@pytest.mark.deep
def test_setup_uses_the_certificates_and_the_token_in_a_configuration_file(project, tmp_path):
    client_cert = tmp_path / "client.pem"
    project.authority.issue_cert("client").private_key_and_cert_chain_pem.write_to_path(client_cert)
    with project.tls_index(ssl.CERT_REQUIRED) as addr:
        (tmp_path / "pip.conf").write_text(
            f"[global]\ncert = {project.ca_file}\nindex-url = https://{addr}/without-token\n"
            f"[install]\nclient-cert = {client_cert}\nindex-url = {INDEX_URL.format(addr)}\nextra-index-url =\n"
        )
        project.check_setup(PIP_CONFIG_FILE=tmp_path / "pip.conf")


@pytest.mark.deep
def test_setup_uses_an_extra_index_with_credentials_from_netrc(project, tmp_path):
    (tmp_path / "netrc").write_text(f"machine 127.0.0.1 login {USER} password {TOKEN}\n")
    with serving_index(tmp_path / "include") as empty, project.tls_index() as addr:
        project.check_setup(
            PIP_INDEX_URL=f"http://{empty}/simple",
            PIP_EXTRA_INDEX_URL=f"https://{addr}/simple",
            PIP_CERT=project.ca_file,
            NETRC=tmp_path / "netrc",
        )


@pytest.mark.deep
def test_setup_accepts_an_unknown_certificate_only_from_a_trusted_host(project):
    with project.tls_index() as addr:
        done = project.make(PIP_INDEX_URL=INDEX_URL.format(addr), PIP_RETRIES=1)
        assert done.returncode and "certificate" in done.stderr.lower() and TOKEN not in done.stderr
        project.check_setup(PIP_INDEX_URL=INDEX_URL.format(addr), PIP_TRUSTED_HOST=addr)


@pytest.mark.deep
def test_setup_uses_a_proxy(project):
    (closed_port,) = free_ports(1)
    with serving_index(project.wheels) as proxy:
        index_url = f"http://{USER}:{TOKEN}@127.0.0.1:{closed_port}/simple"
        project.check_setup(PIP_INDEX_URL=index_url, PIP_PROXY=f"http://{proxy}")


@pytest.mark.deep
def test_setup_without_an_index_checks_hashes_and_resumes_after_a_failure(project):
    offline = {"PIP_NO_INDEX": 1, "PIP_FIND_LINKS": project.wheels}
    (wheel,) = project.wheels.glob("for_test-*")
    locked = wheel.read_bytes()
    write_empty_wheel(project.wheels, "for_test", "changed = True")
    done = project.make(**offline)
    assert done.returncode and "DO NOT MATCH THE HASHES" in done.stderr

    wheel.write_bytes(locked)
    (module,) = project.venv.rglob("for_running.py")
    module.unlink()  # as if pip had been interrupted in this package
    project.check_setup(**offline)
