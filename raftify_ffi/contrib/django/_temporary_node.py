"""A cluster of one node in a child process, with its data in a temporary directory.

The child stops and deletes its data when its standard input is closed, so it cleans up even after a parent that was
killed.
"""

from __future__ import annotations

import os
import pkgutil
import signal
import subprocess
import sys
import tempfile
import threading
from contextlib import closing
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from ... import Config, connect_blocking, run
from ..._ffi.offline import rebuild
from ...kit import SqliteStore

#: A `TestCase` is one transaction, and may wait in a debugger.
_TRANSACTION_TIMEOUT_S: Final = 24 * 3600.0
_READY: Final = "raftify: ready\n"
#: The working directory may be a source tree of this package without the native library.
_CHILD_SOURCE: Final = f"import sys; sys.path[:] = sys.argv[4:]; from {__name__} import main; main(*sys.argv[1:4])"


def free_address() -> str:
    from ...testing import free_ports  # it takes long to import

    return f"127.0.0.1:{free_ports(1)[0]}"


class TemporaryNode:
    """A running node. Raises `ChildProcessError` with the node's last line of output if it does not start."""

    def __init__(self, url: str, on_connect: str, backup: Path | None) -> None:
        self._addr = urlsplit(url).netloc
        self._process = subprocess.Popen(
            [sys.executable, "-c", _CHILD_SOURCE, self._addr, str(on_connect), str(backup or ""), *sys.path],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            start_new_session=True,  # after Ctrl-C, Django finishes the running test
        )
        last = "it printed no reason"
        for line in self._process.stdout or ():
            if line.endswith(_READY):
                return
            last = line.strip() or last
        self.stop()
        raise ChildProcessError(last)

    def save(self, path: Path) -> None:
        with closing(connect_blocking(self._addr)) as client:
            client.backup(path)

    def stop(self) -> None:
        self._process.terminate()  # a forked process may still have the pipe
        self._process.communicate()


def main(addr: str, on_connect: str, backup: str) -> None:
    def stop_with_parent() -> None:
        os.read(0, 1)
        os.kill(os.getpid(), signal.SIGTERM)

    async def announce(_: object) -> None:
        print(_READY, end="", flush=True)
        null = os.open(os.devnull, os.O_WRONLY)
        os.dup2(null, 1)  # nobody reads the pipe from now on
        os.dup2(null, 2)

    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    threading.Thread(target=stop_with_parent, daemon=True).start()
    with tempfile.TemporaryDirectory(prefix="raftify-django-") as directory:
        logs, nodes = Path(directory, "logs"), {1: addr}
        if backup:
            rebuild(backup, logs, nodes)
        store = SqliteStore(
            Path(directory, "data.db"),
            on_connect=pkgutil.resolve_name(on_connect),
            write_timeout=_TRANSACTION_TIMEOUT_S,
            idle_timeout=_TRANSACTION_TIMEOUT_S,
        )
        run(store, nodes=nodes, node_id=1, config=Config(log_dir=str(logs)), main=announce)
