"""Runs a program as its parent, and kills it with its steps once `raftify_cli` hangs up or dies.

    python -I -S _guard.py DESCRIPTOR PROGRAM [ARGUMENT]...

DESCRIPTOR is a socket, and `raftify_cli` alone has the other end. It sends `START`, and then one byte for each signal to
forward to the program's process group. The guard replies with the program's process id, and exits with the program's exit code.
It imports only the standard library.
"""

import ctypes
import os
import select
import signal
import sys
import time
from collections import namedtuple
from contextlib import suppress

START = b"\0"
#: Signals that usually ask a process to exit.
EXIT_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
#: Signals whose meaning is up to the program, such as reopening its log files.
USER_SIGNALS = (signal.SIGUSR1, signal.SIGUSR2, signal.SIGALRM)

#: How long the steps of an interrupted program may take to exit.
_GRACE_PERIOD_S = 10.0
_POLL_INTERVAL_S = 0.1
_KILL_INTERVAL_S = 0.005
#: How long a scan's sessions are trusted. One of them may end, and another program's may get its id.
_SESSION_EXPIRY_S = 2.0
_PR_SET_CHILD_SUBREAPER = 36
#: POSIX has these run a trap only after their foreground command has exited. Neither their signal masks nor their system
#: calls tell that from a worker that has handled the signal, and waits for its task.
_SHELLS = frozenset({"sh", "ash", "bash", "busybox", "dash", "ksh", "ksh93", "mksh", "yash", "zsh"})

_Process = namedtuple("_Process", "pid parent group session is_zombie")


class ProcessTree:
    """A program and its steps: the processes that it has started, except daemons.

    A process joins a session only by being started in it. So each session with one of these processes belongs to the program.
    A daemon has left both those sessions and its parent.
    """

    def __init__(self, program: int) -> None:
        self._program = program
        #: The sessions whose processes are steps even without a parent.
        self._sessions = {program}
        self._scanned_at = time.monotonic()
        #: Known once the steps are about to be killed.
        self._daemon_sessions: set[int] | None = None

    def note_steps(self) -> list[_Process]:
        """Returns the processes. Call this before a signal can end any parent, so that they stay steps as orphans.

        A daemon that starts later is not affected, such as a server that a script's trap restarts.
        """
        steps = self.scan()
        self._sessions.update(step.session for step in steps)
        return steps

    def is_in_noted_session(self, process: _Process) -> bool:
        return process.session in self._sessions

    def prepare_to_kill(self) -> None:
        """From now on, each orphan that this process adopts is a step, because a kill may have ended its parent."""
        self.note_steps()
        self._daemon_sessions = _sessions_of_children(_all_processes()) - self._sessions

    def scan(self) -> list[_Process]:
        others = _all_processes()
        sessions = set(self._sessions)
        if time.monotonic() - self._scanned_at > _SESSION_EXPIRY_S:
            sessions &= {self._program, *_sessions_of_children(others)}
        self._scanned_at = time.monotonic()
        if self._daemon_sessions is not None:
            sessions |= _sessions_of_children(others) - self._daemon_sessions

        found: dict[int, _Process] = {}
        while related := [one for one in others if one.parent in found or one.session in sessions]:
            found.update((one.pid, one) for one in related)
            sessions.update(one.session for one in related)
            others = [one for one in others if one.pid not in found]

        self._sessions &= {one.session for one in found.values()}  # the id of an empty session can be reused
        return list(found.values())

    def kill(self) -> None:
        """Kills the processes, and waits for them to end. It only reports a process that another user owns."""
        killed: set[int] = set()
        denied: set[int] = set()

        def is_done(process: _Process) -> bool:
            # A new zombie may have forked during the scan, or still have other threads.
            return process.pid in denied or (process.is_zombie and process.pid in killed)

        while left := [process for process in self.note_steps() if not is_done(process)]:
            for process in left:
                try:
                    os.kill(process.pid, signal.SIGKILL)
                except ProcessLookupError:
                    pass
                except PermissionError:
                    denied.add(process.pid)
                killed.add(process.pid)
            time.sleep(_KILL_INTERVAL_S)

        for process in self.scan() if denied else ():
            if not process.is_zombie:
                _warn(
                    f"cannot kill process {process.pid} of the program, because another user owns it; kill it yourself"
                )


def _sessions_of_children(processes: list[_Process]) -> set[int]:
    """The children of this process include the orphans that it has adopted."""
    parent = os.getpid()
    return {process.session for process in processes if process.parent == parent}


def _all_processes() -> list[_Process]:
    """Returns nothing if the system does not list them."""
    try:
        return _processes_in_proc() if sys.platform == "linux" else _processes_from_ps()
    except OSError:
        return []


def _processes_in_proc() -> list[_Process]:
    if os.readlink("/proc/self") != str(os.getpid()):
        return []  # these are the ids of another namespace

    processes = []
    for name in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError, ValueError), open(f"/proc/{name}/stat", "rb") as file:  # it may have just ended
            state, parent, group, session, *_ = file.read().rpartition(b")")[2].split()
            processes.append(_Process(int(name), int(parent), int(group), int(session), state == b"Z"))
    return processes


def _ignored_signals(pid: int) -> set[int]:
    """Returns nothing if the system does not list them."""
    with suppress(OSError), open(f"/proc/{pid}/status", "rb") as file:
        for line in file:
            if line.startswith(b"SigIgn:"):
                mask = int(line.split()[1], 16)
                return {number for number in signal.valid_signals() if mask & (1 << (number - 1))}
    return set()


def _is_shell(pid: int) -> bool:
    try:
        path = os.readlink(f"/proc/{pid}/exe") if sys.platform == "linux" else _executable_from_ps(pid)
    except OSError:  # it has just ended, or another user owns it
        return False
    return os.path.basename(path).removesuffix(" (deleted)") in _SHELLS


def _executable_from_ps(pid: int) -> str:
    import subprocess

    done = subprocess.run(["/bin/ps", "-o", "comm=", "-p", str(pid)], stdout=subprocess.PIPE, check=False)
    return os.fsdecode(done.stdout).strip()


def _processes_from_ps() -> list[_Process]:
    import subprocess

    command = ["/bin/ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "stat="]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as ps:
        lines = ps.communicate()[0].splitlines()

    processes = []
    for line in lines:
        with suppress(OSError, ValueError):  # it may have just ended
            *numbers, state = line.split()
            pid, parent, group = map(int, numbers)
            if pid != ps.pid:
                processes.append(_Process(pid, parent, group, os.getsid(pid), state.startswith(b"Z")))
    return processes


class _ExitRequests:
    """Asks each step of an interrupted program to exit, at most once.

    A step that has been asked is responsible for its children, and may let them finish. They are asked once it has exited,
    or its time is up. A shell cannot act before its command has exited, so that is asked immediately.
    """

    def __init__(self, program: int) -> None:
        self._program = program
        #: The exit signals that were forwarded to the program's process group.
        self.forwarded: set[int] = set()
        #: The steps that one of them has reached.
        self._reached: set[int] = set()
        #: The steps that may still need SIGTERM.
        self._unasked: set[int] = set()

    def note_signal(self, number: int, steps: list[_Process]) -> None:
        """Call this before the signal is forwarded, because a handler may then ignore it."""
        self.forwarded.add(number)
        self._reached.update(step.pid for step in steps if self._receives_forwarded(step))

    def note_remaining(self, steps: list[_Process]) -> None:
        """Only these steps are asked. One that starts later is part of a cleanup."""
        self._unasked = {step.pid for step in steps if not self._receives_forwarded(step)} - self._reached

    def ask_orphans(self, running: list[_Process]) -> None:
        pids = {step.pid for step in running}
        self._unasked &= pids  # the id of an ended process can be reused

        due = [step for step in running if step.parent not in pids]
        while due:
            step = due.pop()
            if step.pid not in self._unasked:
                continue

            due += self._children_to_ask_with(step, running)
            self._ask(step.pid)

    def ask_commands_of_shells(self, running: list[_Process]) -> None:
        by_pid = {step.pid: step for step in running}
        for step in running:
            parent = by_pid.get(step.parent)
            if step.pid in self._unasked and parent is not None and self._holds_up_trap(step, parent):
                self._ask(step.pid)

    def _holds_up_trap(self, step: _Process, parent: _Process) -> bool:
        """`timeout` leaves the process group for its own reasons. A step in a new session was shielded on purpose."""
        if step.session != parent.session:
            return False

        # `timeout` passes the signal on to its group, which a second one has left again.
        was_missed_by_group = step.group != parent.group and parent.group not in self._unasked
        if parent.pid in self._unasked and not was_missed_by_group:
            return False

        is_in_background = signal.SIGINT in _ignored_signals(step.pid) - _ignored_signals(parent.pid)
        return not is_in_background and _is_shell(parent.pid)

    def ask_overdue(self) -> bool:
        """Asks the steps whose parents have not stopped them in time. Returns whether any of them heeds SIGTERM."""
        overdue = [pid for pid in self._unasked if signal.SIGTERM not in _ignored_signals(pid)]
        for pid in overdue:
            self._ask(pid)
        return bool(overdue)

    def _ask(self, pid: int) -> None:
        self._unasked.remove(pid)
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, signal.SIGTERM)

    def _receives_forwarded(self, step: _Process) -> bool:
        # A shell starts its background steps with SIGINT and SIGQUIT ignored.
        return step.group == self._program and bool(self.forwarded - _ignored_signals(step.pid))

    def _children_to_ask_with(self, parent: _Process, running: list[_Process]) -> list[_Process]:
        children = [step for step in running if step.parent == parent.pid]
        if signal.SIGTERM in _ignored_signals(parent.pid):
            return children

        # A forwarded SIGTERM would have reached these too. A shell runs its trap only after its command has exited.
        return [child for child in children if child.group == self._program]


class _Guard:
    """Supervises one running program."""

    def __init__(self, connection: int, program: int, cli: int) -> None:
        self._connection = connection
        self._cli = cli
        self._program = program
        self._tree = ProcessTree(program)
        self._requests = _ExitRequests(program)

    def run(self) -> int:
        """Returns the program's exit code, as a shell would."""
        child_exits = _watch_children()
        while (code := self._reap()) is None:
            readable, _, _ = select.select([self._connection, child_exits], [], [], _POLL_INTERVAL_S)
            if child_exits in readable:
                os.read(child_exits, 4096)
            if self._connection in readable and not self._forward_signals():
                self._kill()
                return 128 + signal.SIGKILL

        # After a normal exit, any remaining process may be meant to keep running. After an interruption, it is unfinished.
        if code < 0 or (code > 0 and self._requests.forwarded):
            self._stop_steps()
        return code if code >= 0 else 128 - code

    def _reap(self) -> int | None:
        """Collects the children that have exited, and returns the program's code if it is among them."""
        self._relay_to_cli()
        while (exited := os.waitpid(-1, os.WNOHANG))[0]:
            if exited[0] == self._program:
                self._relay_to_cli()
                return os.waitstatus_to_exitcode(exited[1])
        return None

    def _relay_to_cli(self) -> None:
        """Passes on `kill $PPID`. Other senders, such as systemd, signal `raftify_cli` themselves."""
        if sys.platform != "linux":
            return
        while received := signal.sigtimedwait([*EXIT_SIGNALS, *USER_SIGNALS], 0):
            is_from_program = received.si_pid in {self._program, *(process.pid for process in self._tree.scan())}
            if is_from_program and os.getppid() == self._cli:
                os.kill(self._cli, received.si_signo)

    def _forward_signals(self) -> bool:
        """Returns False if `raftify_cli` has hung up."""
        numbers = _receive(self._connection)
        for number in numbers:
            if number in EXIT_SIGNALS:
                self._requests.note_signal(number, self._tree.note_steps())
            self._signal_group(number)
        return bool(numbers)

    def _signal_group(self, number: int) -> None:
        """The program must not have been reaped, or its id could be another's."""
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self._program, number)

    def _kill(self) -> None:
        self._tree.prepare_to_kill()
        self._signal_group(signal.SIGKILL)
        self._tree.kill()
        reap_children()

    def _stop_steps(self) -> None:
        """Lets them clean up while the lock is still held."""
        if not self._requests.forwarded:
            self._tree.note_steps()

        # A session that is newer than the signal may be a daemon that a step's trap is starting.
        self._requests.note_remaining([step for step in self._tree.scan() if self._tree.is_in_noted_session(step)])

        # A shell's trap may still be waiting for a command in another session.
        is_overdue = self._wait_for_steps()
        if is_overdue and self._requests.ask_overdue():
            self._wait_for_steps()

        self._tree.prepare_to_kill()
        self._tree.kill()
        reap_children()

    def _wait_for_steps(self) -> bool:
        """Returns True if some still run after the grace period, and False once they have exited or the lock is lost."""
        deadline = time.monotonic() + _GRACE_PERIOD_S
        while running := [step for step in self._tree.scan() if not step.is_zombie]:
            self._requests.ask_orphans(running)
            self._requests.ask_commands_of_shells(running)
            if time.monotonic() >= deadline:
                return True

            readable, _, _ = select.select([self._connection], [], [], _POLL_INTERVAL_S)
            if readable and not _receive(self._connection):
                break
        return False


def _receive(connection: int, limit: int = 4096) -> bytes:
    """Returns no bytes once the other end is closed."""
    try:
        return os.read(connection, limit)
    except ConnectionResetError:
        return b""


def _warn(text: str) -> None:
    with suppress(OSError):
        os.write(2, os.fsencode(f"{text}\n"))


def reap_children() -> None:
    """Collects the children that have exited."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _watch_children() -> int:
    """Returns a descriptor that becomes readable when a child exits."""
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    signal.set_wakeup_fd(writing, warn_on_full_buffer=False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])
    return reading


def _adopt_orphans() -> None:
    """On Linux, a descendant whose parent exits then becomes a child of this process, and so can still be found."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (1, 0, 0, 0)))


def _start(program: list[str], connection: int) -> int:
    """Starts the program in a session of its own, and returns its id."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    reading, writing = os.pipe()
    if pid := os.fork():
        os.close(writing)
        os.read(reading, 1)  # the child's end closes at its `exec`
        os.close(reading)
        return pid

    try:
        os.setsid()
        os.write(connection, b"%d" % os.getpid())
        if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
            signal.signal(signal.SIGINT, signal.SIG_DFL)
        for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores these, and the program would inherit that
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        os.execvp(program[0], program)
    except OSError as error:
        _warn(f"{program[0]}: {error.strerror}")
    finally:
        os._exit(126)


def main(connection: int, program: list[str]) -> int:
    cli = os.getppid()
    os.set_inheritable(connection, False)
    _adopt_orphans()
    if _receive(connection, len(START)) != START:
        return 128 + signal.SIGKILL

    pid = _start(program, connection)
    # A writer of the program's input gets an error only after every reader has closed it.
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    return _Guard(connection, pid, cli).run()


if __name__ == "__main__":
    os._exit(main(int(sys.argv[1]), sys.argv[2:]))
