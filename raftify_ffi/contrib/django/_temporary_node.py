"""A cluster of one node in a child process, with its data in a temporary directory.

The child stops and deletes its data when its standard input is closed, so it cleans up even after a parent that was
killed. If it first reads a line with a path, it saves a backup there. The parent asks for that as it exits, when it can
no longer start a client's threads.

The node has a throwaway secret, which its clients read from a file in that directory. So neither side uses the
credentials of the real cluster, which may be in the environment.
"""

import json
import os
import pkgutil
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, Final

from ... import Config, connect_blocking, kit
from ..._util.escape import escape

#: A `TestCase` is one transaction, and may wait in a debugger.
_TRANSACTION_TIMEOUT_S: Final = 24 * 3600.0
_READY: Final = "raftify: ready\n"
#: The working directory may be a source tree of this package without the native library.
_CHILD_SOURCE: Final = f"import sys; sys.path[:] = sys.argv[5:]; from {__name__} import main; main(*sys.argv[1:5])"
#: Other users must not be able to guess the name of a node's directory.
_DIRECTORY_PREFIX: Final = f"raftify-django-{secrets.token_hex(8)}-"


def free_address() -> str:
    from ...testing import free_ports  # it takes long to import

    return f"127.0.0.1:{free_ports(1)[0]}"


def secret_file_of(addr: str) -> str:
    """Returns where the node that this process starts at `addr` will have its secret."""
    return os.path.join(tempfile.gettempdir(), _DIRECTORY_PREFIX + addr.rpartition(":")[2], "secret")


class TemporaryNode:
    """A running node. Raises `ChildProcessError` with the node's last line of output if it does not start.

    With `on_connect`, it holds an SQL database, which starts as `backup`. Otherwise it runs the kit.
    """

    def __init__(self, addr: str, on_connect: str = "", backup: Path | None = None) -> None:
        self._addr, self._secret_file, self._parent = addr, secret_file_of(addr), os.getpid()
        self._process = subprocess.Popen(
            [sys.executable, "-c", _CHILD_SOURCE, addr, self._secret_file, on_connect, str(backup or ""), *sys.path],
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
        raise ChildProcessError(escape(last))

    def save(self, path: Path) -> None:
        _save(self._addr, self._secret_file, path)

    def stop(self, keep_as: Path | None = None) -> None:
        """Stops the node, after it has replaced the file `keep_as` with a backup. It does nothing in a forked process."""
        if os.getpid() != self._parent:
            return
        if keep_as is None:
            self._process.terminate()  # a forked process may still have the pipe
        failure = self._process.communicate(json.dumps(str(keep_as)) + "\n" if keep_as else None)[0].strip()
        if keep_as is not None and (failure or self._process.returncode):
            print(
                f"The test database was not saved as {keep_as}: {escape(failure or 'its node failed')}", file=sys.stderr
            )


def _save(addr: str, secret_file: str, path: Path) -> None:
    client = connect_blocking(addr, secret_file=secret_file)
    with closing(client), tempfile.TemporaryDirectory(dir=path.parent) as directory:
        client.backup(new := Path(directory, "backup"))
        new.replace(path)


def main(addr: str, secret_file: str, on_connect: str, backup: str) -> None:
    from ... import run
    from ..._ffi.offline import rebuild
    from ..._ffi.secrets import new_secret

    to_parent = os.dup(1)

    def stop_with_parent() -> None:
        try:
            with open(0, "rb", buffering=0, closefd=False) as requests:
                if line := requests.readline():
                    _save(addr, secret_file, Path(json.loads(line)))
        except Exception as error:
            os.write(to_parent, str(error).encode(errors="replace"))
        finally:
            os.kill(os.getpid(), signal.SIGTERM)

    async def announce(_: object) -> None:
        print(_READY, end="", flush=True)
        null = os.open(os.devnull, os.O_WRONLY)
        os.dup2(null, 1)  # nobody reads the pipe until the node is stopped
        os.dup2(null, 2)

    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    threading.Thread(target=stop_with_parent, daemon=True).start()
    with ExitStack() as cleanup:
        directory = Path(secret_file).parent
        directory.mkdir(mode=0o700)
        cleanup.callback(shutil.rmtree, directory)
        cleanup.callback(signal.signal, signal.SIGTERM, signal.SIG_IGN)  # a second signal must not interrupt that
        Path(secret_file).touch(mode=0o600)
        Path(secret_file).write_text(new_secret())

        logs, nodes = Path(directory, "logs"), {1: addr}
        if backup:
            rebuild(backup, logs, nodes)
        store = _database(Path(directory, "data.db"), on_connect) if on_connect else kit.SharedState()
        config = Config(log_dir=logs, secret_file=secret_file, insecure=False)
        run(store, nodes=nodes, node_id=1, config=config, main=announce)


def _database(path: Path, on_connect: str) -> Any:
    return kit.SqliteStore(
        path,
        on_connect=pkgutil.resolve_name(on_connect),
        write_timeout=_TRANSACTION_TIMEOUT_S,
        idle_timeout=_TRANSACTION_TIMEOUT_S,
    )
