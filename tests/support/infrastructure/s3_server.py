"""A real S3 server on loopback, for `deep` tests."""

import http.client
import os
from contextlib import closing
from pathlib import Path

import pytest

from support.plugins.skips import need
from support.polling import eventually
from support.running.processes import Process, free_ports, run_command


class S3Server:
    """MinIO with one bucket. Always use `environment`, so that no client contacts AWS or looks for credentials."""

    url = "s3://backups/shop"

    def __init__(self, directory: Path) -> None:
        pytest.importorskip("obstore")
        need("minio")
        self._directory = directory / "minio"
        (self._directory / "data" / "backups").mkdir(parents=True)
        (self._port,) = free_ports(1)
        self.environment = {
            "AWS_ENDPOINT_URL_S3": f"http://127.0.0.1:{self._port}",
            "AWS_ACCESS_KEY_ID": "the-access-key",
            "AWS_SECRET_ACCESS_KEY": "the-secret-key",
            "AWS_SESSION_TOKEN": "",
            "AWS_REGION": "us-east-1",
            "NO_PROXY": "127.0.0.1",
        }

    def start(self) -> None:
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(self._directory),
            "MINIO_ROOT_USER": self.environment["AWS_ACCESS_KEY_ID"],
            "MINIO_ROOT_PASSWORD": self.environment["AWS_SECRET_ACCESS_KEY"],
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
        }
        command = ["minio", "server", "--quiet", "--address", f"127.0.0.1:{self._port}", "data"]
        self._process = Process(command, self._directory, environment)
        try:
            eventually("MinIO is ready", self._is_ready, timeout=120)
        except BaseException:
            self.kill()
            raise

    def administer(self, *words: str) -> None:
        """Runs MinIO's client, in which this server is called `local`."""
        need("mc")
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(self._directory),
            "MC_HOST_local": f"http://the-access-key:the-secret-key@127.0.0.1:{self._port}",
        }
        done = run_command(["mc", *words], self._directory, environment)
        assert done.returncode == 0, done.stdout + done.stderr

    def kill(self) -> None:
        self._process.close()

    def _is_ready(self) -> bool:
        try:
            with closing(http.client.HTTPConnection("127.0.0.1", self._port, timeout=10)) as connection:
                connection.request("GET", "/minio/health/cluster")
                return connection.getresponse().status == 200
        except OSError:
            return False

    def __enter__(self) -> S3Server:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
