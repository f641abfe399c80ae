"""Starts, stops and monitors one node process."""

import json
import shutil
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import IO, Any, Final

from raftify_ffi import RaftError
from raftify_ffi._ffi.offline import inspect

#: A node that sends no report for this many seconds is "silent". The page shows it as paused.
MAX_SILENCE_S: Final = 1.5


class Pause:
    """Pauses a process with SIGSTOP. A helper shell resumes it, even if the demo is killed. Otherwise a paused node
    would never notice that the demo has exited, and would be left behind."""

    def __init__(self, pid: int) -> None:
        # The shell's stdin closes when the demo exits for any reason. The shell runs in its own session, so Ctrl-C
        # does not reach it.
        self._holder = subprocess.Popen(
            ["sh", "-c", f"kill -STOP {pid}; echo; read -r _; kill -CONT {pid}"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        assert self._holder.stdout is not None
        self._holder.stdout.readline()

    def end(self) -> None:
        self._holder.communicate()


class NodeProcess:
    """One node. Its id, addresses and data directory stay the same across restarts."""

    def __init__(
        self, node_id: int, addr: str, port: int, parent: Path, founders: list[str], exited: threading.Event
    ) -> None:
        self._exited = exited
        self.id = node_id
        self.addr = addr
        self._directory = parent / f"node-{node_id}"
        self._log = parent / f"node-{node_id}.log"
        self._arguments = [str(node_id), addr, f"127.0.0.1:{port}", *founders]
        self._process: subprocess.Popen[bytes] | None = None
        self._heard = 0.0
        #: Set while the demo has paused the process.
        self._pause: Pause | None = None
        #: The latest reported status. It is kept after the process exits.
        self.status: dict[str, Any] = {}
        self.text = ""
        #: The id of the node that this node voted for in its current term, or 0.
        self.vote = 0
        #: The index of the first entry of this node's latest term as leader.
        self.first_of_term = 0

    # ---- state -------------------------------------------------------------------------------------------------------------------------

    @property
    def pid(self) -> int:
        return self._process.pid if self._process is not None else 0

    @property
    def state(self) -> str:
        """Returns "running", "starting", "silent" or "ended"."""
        if self._process is None or self._process.poll() is not None:
            return "ended"
        if self._pause is not None or (self._heard and time.monotonic() - self._heard > MAX_SILENCE_S):
            return "silent"
        return "running" if self._heard else "starting"

    @property
    def leads(self) -> bool:
        return self.state == "running" and self.status["role"] == "leader"

    def reason(self) -> str:
        """Returns why the process exited: a signal name, or the last line of the node's log."""
        code = self._process.poll() if self._process is not None else None
        if code is not None and code < 0:
            return signal.Signals(-code).name
        lines = self._log.read_text(errors="replace").strip().splitlines()
        return lines[-1] if lines else ""

    # ---- actions -----------------------------------------------------------------------------------------------------------------------

    def start(self) -> None:
        if self.state != "ended":
            return
        self.resume()
        self._heard = 0.0
        # Run in the demo's directory, so that a folder in the user's working directory cannot shadow a package.
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                [sys.executable, "-m", "raftify_ffi.demo._node", *self._arguments],
                cwd=self._log.parent,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
            )
        threading.Thread(target=self._read, args=(self._process.stdout,), daemon=True).start()

    def kill(self) -> None:
        """Kills the process with SIGKILL, even if it is paused."""
        if self._process is not None:
            self._process.kill()
            self.resume()
            self._process.wait()

    def pause(self) -> None:
        if self._pause is None and self.state != "ended":
            self._pause = Pause(self.pid)

    def resume(self) -> None:
        pause, self._pause = self._pause, None
        if pause is not None:
            pause.end()
        if self._process is not None:
            # The user may have paused it from a terminal, with the command that the page shows.
            self._process.send_signal(signal.SIGCONT)
        if self._heard:  # a node that has not reported yet is still starting
            self._heard = time.monotonic()

    def wipe(self) -> None:
        """Kills the process and deletes its data."""
        self.kill()
        shutil.rmtree(self._directory, ignore_errors=True)

    # ---- reports -----------------------------------------------------------------------------------------------------------------------

    def _read(self, reports: IO[bytes]) -> None:
        with reports:
            for line in reports:
                if not line.endswith(b"\n"):
                    break  # the node was killed while writing this line
                report = json.loads(line)
                status, before = report["status"], self.status
                self.status, self.text = status, report["text"]
                self._heard = time.monotonic()
                if status["role"] == "leader" and (before.get("role"), before.get("term")) != (
                    "leader",
                    status["term"],
                ):
                    self.first_of_term = before.get("last_index", 0) + 1
                if any(status[key] != before.get(key) for key in ("term", "leader_id")):
                    self.vote = self._voted(status["term"])
        self._exited.set()

    def _voted(self, term: int) -> int:
        """Reads the node's vote in `term` from its data directory. Returns 0 if the vote is unknown."""
        with suppress(RaftError):
            hard_state = inspect(self._directory, limit=0)["hard_state"]
            if hard_state["term"] == term:
                return int(hard_state["vote"])
        return 0
