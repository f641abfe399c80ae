"""The steps that a script starts under `raftify_cli lock`, `elect` and `queue work`."""

import fcntl
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftify_ffi import kit
from raftify_ffi.cli import _guard
from support.plugins.skips import need
from support.polling import TIMEOUT, eventually
from support.running.processes import CLI, Process

#: Holds a lock on the file that its argument names, for as long as it runs and the file `run` exists.
STEP = """
import fcntl, os, signal, sys, time
kind = sys.argv[1]
if "group" in kind:
    os.setpgid(0, 0)
if "session" in kind:
    os.setsid()
if "orphan" in kind:
    parent = os.getpid()
    if os.fork():
        sys.exit()
    while os.getppid() == parent:
        time.sleep(0.01)
def clean_up(*_):
    open(kind + ".cleaned", "w")
    sys.exit()
signal.signal(signal.SIGTERM, signal.SIG_IGN if "stubborn" in kind else clean_up)
fcntl.flock(file := open(kind, "w"), fcntl.LOCK_EX)
open(kind + ".started", "w")
while os.path.exists("run"):
    time.sleep(0.05)
"""
KINDS = ["plain", "group", "session", "group-orphan"]
#: It has left both the script's session and its parent, as `ssh-agent` or a database server does.
DAEMON = "session-orphan"

pytestmark = pytest.mark.xdist_group("kit_cli_signals")


class Script:
    """A shell script whose steps run in the background."""

    def __init__(self, directory: Path, addr: str) -> None:
        self.directory = directory
        self.addr = addr
        self.name = directory.name

    def start(self, command: str, kinds: list[str], then: str = "wait") -> Process:
        steps = "".join(f'env -i "{sys.executable}" -S step.py {kind} >/dev/null 2>&1 &\n' for kind in kinds)
        waits = "".join(f"until [ -e {kind}.started ]; do sleep 0.05; done\n" for kind in kinds)
        text = f"{steps}{waits}echo started\n{then}"
        return Process([*CLI, *command.split(), self.addr, self.name, "--", "sh", "-c", text], self.directory)

    def running(self, kinds: list[str] = KINDS) -> list[str]:
        return [kind for kind in kinds if is_locked(self.directory / kind)]


def is_locked(path: Path) -> bool:
    with path.open() as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


@pytest.fixture
def script(kit_node, tmp_path: Path) -> Iterator[Script]:
    (tmp_path / "step.py").write_text(STEP)
    (tmp_path / "run").touch()
    yield Script(tmp_path, kit_node[1].addr)
    (tmp_path / "run").unlink()


def test_a_lost_lock_kills_every_step_of_its_script_and_no_other(script: Script) -> None:
    with (
        Process([sys.executable, "step.py", "unrelated"], script.directory) as unrelated,
        script.start("lock", [*KINDS, DAEMON]) as holder,
        kit.connect_blocking(script.addr) as shared,
    ):
        holder.wait_for_line("started")
        eventually("the unrelated process", (script.directory / "unrelated.started").exists)
        shared.break_lock(script.name)
        holder.wait_for_line("sh was killed")

        assert script.running([*KINDS, DAEMON, "unrelated"]) == [DAEMON, "unrelated"]
        assert holder.wait(TIMEOUT) == 1
        unrelated.kill()


def test_every_step_is_killed_when_the_command_is(script: Script) -> None:
    with script.start("elect", KINDS) as holder:
        holder.wait_for_line("started")
        holder.kill()
        eventually("the end of the steps", lambda: not script.running())


def test_the_steps_are_killed_when_only_the_guard_is(script: Script) -> None:
    kinds = ["plain", "session", "group-orphan"]
    with script.start("lock", kinds, then="kill -9 $PPID; wait") as holder:
        assert holder.wait(TIMEOUT) == 128 + signal.SIGKILL
        assert script.running(kinds) == []


def test_the_steps_of_an_interrupted_script_clean_up_before_the_lock_is_released(script: Script) -> None:
    with script.start("lock", [*KINDS, DAEMON]) as holder:
        holder.wait_for_line("started")
        holder.interrupt(signal.SIGTERM)
        assert holder.wait(TIMEOUT) == 128 + signal.SIGTERM
        assert script.running([*KINDS, DAEMON]) == [DAEMON]
        assert {path.stem for path in script.directory.glob("*.cleaned")} == set(KINDS)


def test_a_script_that_is_killed_leaves_only_its_daemon_running(script: Script) -> None:
    kinds = ["plain", "group", "group-orphan", DAEMON]
    with script.start("lock", kinds, then="kill -9 $$") as holder:
        assert holder.wait(TIMEOUT) == 128 + signal.SIGKILL
        assert script.running(kinds) == [DAEMON]


#: Like `pg_ctl start`, this stays the parent of its server until that is ready.
START_SERVER = (
    f'("{sys.executable}" -S step.py session >/dev/null 2>&1 &'
    " until [ -e session.started ]; do sleep 0.05; done; sleep 0.3)"
)


@pytest.mark.parametrize("then", [". ./backup.sh", "sh backup.sh; echo done"], ids=["script", "step"])
def test_a_daemon_that_is_started_in_a_trap_keeps_running(script: Script, then: str) -> None:
    backup = f"sleep 1000 & trap 'sleep 0.3; {START_SERVER}; exit 3' TERM; echo waits; wait"
    (script.directory / "backup.sh").write_text(backup)
    with script.start("lock", ["plain"], then=then) as holder:
        holder.wait_for_line("waits")
        holder.interrupt(signal.SIGTERM)
        assert holder.wait(TIMEOUT) != 0
        assert script.running(["plain", "session"]) == ["session"]


def test_a_daemon_that_is_still_starting_when_the_script_exits_keeps_running(script: Script) -> None:
    (script.directory / "backup.sh").write_text(f"sleep 1000 & trap '{START_SERVER}; exit 3' TERM; echo waits; wait")
    then = "trap 'until [ -e session.started ]; do sleep 0.01; done; exit 3' TERM; sh backup.sh & wait"
    with script.start("lock", [], then=then) as holder:
        holder.wait_for_line("waits")
        holder.interrupt(signal.SIGTERM)
        assert holder.wait(TIMEOUT) == 3
        assert script.running(["session"]) == ["session"]


def test_a_lost_lock_leaves_a_daemon_running_that_a_signal_handler_has_started(script: Script) -> None:
    then = f"trap '{START_SERVER}; echo handled' TERM; echo waits; while :; do sleep 0.1; done"
    with script.start("lock", [], then=then) as holder, kit.connect_blocking(script.addr) as shared:
        holder.wait_for_line("waits")
        holder.interrupt(signal.SIGTERM)
        holder.wait_for_line("handled")
        shared.break_lock(script.name)
        holder.wait_for_line("sh was killed")
        assert holder.wait(TIMEOUT) == 128 + signal.SIGTERM
        assert script.running(["session"]) == ["session"]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lets the guard adopt orphans")
def test_a_step_is_not_taken_for_a_daemon_after_a_slow_trap(script: Script) -> None:
    then = "sleep 1000 & trap 'sleep 2.5; exit 3' TERM; echo waits; wait"
    with script.start("lock", ["session"], then=then) as holder:
        holder.wait_for_line("waits")
        holder.interrupt(signal.SIGTERM)
        assert holder.wait(TIMEOUT) == 3
        assert script.running(["session"]) == []


@pytest.mark.skipif(sys.platform != "linux", reason="only /proc lists the ignored signals")
def test_a_background_step_that_ignores_ctrl_c_is_asked_to_exit(script: Script) -> None:
    with script.start("lock", ["plain"]) as holder:
        holder.wait_for_line("started")
        holder.interrupt(signal.SIGINT)
        assert holder.wait(TIMEOUT) == 128 + signal.SIGINT
        assert (script.directory / "plain.cleaned").exists()


#: Lets its task finish after a signal. The task has its own session, and the worker exits once the file `finish` exists.
WORKER = """
import os, signal, subprocess, sys, time
def handle(number, _):
    print(number, file=open("signals", "a"), flush=True)
    if "once" in sys.argv:
        signal.signal(number, signal.SIG_IGN)
for number in (signal.SIGINT, signal.SIGTERM):
    if signal.getsignal(number) is not signal.SIG_IGN:
        signal.signal(number, handle)
subprocess.Popen([sys.executable, "-S", "step.py", "session"])
while os.path.exists("run") and not os.path.exists("finish"):
    time.sleep(0.02)
"""
#: These exit one after the other, each at its SIGTERM. The step `group` is the last, and shows that the guard has acted.
CHAIN = f"""\"{sys.executable}\" -S -c 'import os, subprocess, sys; os.setsid(); subprocess.call(sys.argv[1:])' \
\"{sys.executable}\" -S step.py group &
until [ -e group.started ]; do sleep 0.05; done
"""


@pytest.mark.skipif(sys.platform != "linux", reason="only /proc lists the ignored signals")
@pytest.mark.parametrize(
    ("start", "sent", "received"),
    [
        ("{}; echo done", signal.SIGTERM, signal.SIGTERM),
        ("{} & wait", signal.SIGINT, signal.SIGTERM),
        (
            "trap 'until [ -s signals ]; do sleep 0.05; done; exit 3' TERM; {} once & wait",
            signal.SIGTERM,
            signal.SIGTERM,
        ),
    ],
    ids=["foreground", "ignores Ctrl-C", "ignores further signals"],
)
def test_a_workers_task_is_asked_to_exit_only_after_the_worker(
    script: Script, start: str, sent: int, received: int
) -> None:
    directory = script.directory
    (directory / "worker.py").write_text(WORKER)
    with script.start("lock", [], then=CHAIN + start.format(f'"{sys.executable}" -S worker.py')) as holder:
        eventually("the task", (directory / "session.started").exists)
        holder.interrupt(sent)
        eventually("the end of the other steps", (directory / "group.cleaned").exists)
        eventually("the worker's handler", (directory / "signals").exists)
        assert not (directory / "session.cleaned").exists()

        (directory / "finish").touch()
        assert holder.wait(TIMEOUT) != 0
        assert (directory / "session.cleaned").exists()
        assert (directory / "signals").read_text().split() == [str(int(received))]


@pytest.mark.skipif(sys.platform != "linux", reason="only /proc lists the ignored signals")
@pytest.mark.parametrize(
    ("trap", "kind", "sent"),
    [("true", "plain", signal.SIGINT), ("", "session", signal.SIGTERM)],
    ids=["ignores Ctrl-C", "ignores SIGTERM"],
)
def test_a_step_is_asked_to_exit_if_its_parent_ignores_the_signal(
    script: Script, trap: str, kind: str, sent: int
) -> None:
    then = f"""(trap '{trap}' TERM; "{sys.executable}" -S step.py {kind}; touch continued) & wait"""
    with script.start("lock", [], then=then) as holder:
        eventually("the step", (script.directory / f"{kind}.started").exists)
        holder.interrupt(sent)
        assert holder.wait(TIMEOUT) == 128 + sent
        assert (script.directory / f"{kind}.cleaned").exists()
        assert (script.directory / "continued").exists()


def test_a_lost_lock_kills_the_steps_that_are_still_cleaning_up(script: Script) -> None:
    kinds = ["stubborn-session", "group"]
    with script.start("lock", kinds) as holder, kit.connect_blocking(script.addr) as shared:
        holder.wait_for_line("started")
        holder.interrupt(signal.SIGTERM)
        eventually("the end of the other step", (script.directory / "group.cleaned").exists)
        shared.break_lock(script.name)
        holder.wait_for_line("sh was killed")
        assert holder.wait(TIMEOUT) == 128 + signal.SIGTERM
        assert script.running(kinds) == []


@pytest.mark.parametrize(
    ("start", "wrapper", "sent"),
    [
        ("sh backup.sh", "timeout 1000", signal.SIGTERM),
        pytest.param("sh backup.sh & wait", "timeout 1000", signal.SIGINT, marks=pytest.mark.deep),
        pytest.param("bash backup.sh", "timeout 1000", signal.SIGTERM, marks=pytest.mark.deep),
        pytest.param("./backup.sh", "timeout 1000", signal.SIGTERM, marks=pytest.mark.deep),
        pytest.param("timeout 1000 sh backup.sh", "timeout 1000", signal.SIGTERM, marks=pytest.mark.deep),
        pytest.param("setsid sh backup.sh", "", signal.SIGTERM, marks=pytest.mark.deep),
    ],
)
def test_a_nested_scripts_trap_does_not_wait_for_the_grace_period(
    script: Script, start: str, wrapper: str, sent: int
) -> None:
    for program in {"timeout", start.split()[0]} - {"./backup.sh"}:
        need(program)
    directory = script.directory
    command = f'{wrapper} "{sys.executable}" -S step.py plain'
    (directory / "backup.sh").write_text(f"#!/bin/sh\ntrap 'touch trapped; exit 3' INT TERM; {command}; echo done")
    (directory / "backup.sh").chmod(0o755)
    (directory / "worker.py").write_text(WORKER)

    # The worker's task is asked when the grace period ends, so it shows that this has not happened.
    then = f'"{sys.executable}" -S worker.py & {start}; echo done'
    with script.start("lock", [], then=then) as holder:
        eventually("the command", (directory / "plain.started").exists)
        eventually("the task", (directory / "session.started").exists)
        holder.interrupt(sent)
        eventually("the trap", (directory / "trapped").exists)
        assert (directory / "plain.cleaned").exists()
        assert script.running(["session"]) == ["session"]

        (directory / "finish").touch()
        assert holder.wait(TIMEOUT) != 0


@pytest.mark.deep
@pytest.mark.skipif(sys.platform != "linux", reason="only /proc lists the ignored signals")
@pytest.mark.parametrize(
    ("worker", "kind"),
    [
        ("sh -c 'trap true TERM; {}; echo done'", "session"),
        ("sh -c 'trap true TERM; {} & wait; wait'", "worker-group"),
        (f'"{sys.executable}" -S worker.py {{}}', "worker-group"),
    ],
    ids=["shell with setsid", "shell with a background task", "program with a process group"],
)
def test_a_shielded_task_is_not_taken_for_the_command_of_a_nested_script(
    script: Script, worker: str, kind: str
) -> None:
    program = "import signal, subprocess, sys; signal.signal(signal.SIGTERM, print); subprocess.run(sys.argv[1:])"
    (script.directory / "worker.py").write_text(program)
    then = CHAIN + worker.format(f'"{sys.executable}" -S step.py {kind}') + "; echo done"
    with script.start("lock", [], then=then) as holder:
        eventually("the task", (script.directory / f"{kind}.started").exists)
        holder.interrupt(signal.SIGTERM)
        eventually("the end of the other steps", (script.directory / "group.cleaned").exists)
        assert not (script.directory / f"{kind}.cleaned").exists()
        holder.kill()


@pytest.mark.deep
def test_a_nested_scripts_trap_runs_although_its_foreground_command_is_shielded(script: Script) -> None:
    kind = "session"
    nested = f"""trap 'sleep 0.5; touch trapped; exit 3' TERM; "{sys.executable}" -S step.py {kind}; echo done"""
    (script.directory / "backup.sh").write_text(nested)
    with script.start("lock", [], then="sh backup.sh; echo done") as holder:
        eventually("the command", (script.directory / f"{kind}.started").exists)
        holder.interrupt(signal.SIGTERM)
        assert holder.wait(TIMEOUT) == 128 + signal.SIGTERM
        assert (script.directory / f"{kind}.cleaned").exists()
        assert (script.directory / "trapped").exists()


@pytest.mark.deep
def test_a_step_that_ignores_sigterm_is_killed_after_the_grace_period(script: Script) -> None:
    with script.start("lock", ["stubborn-session"], then="trap 'exit 3' INT; echo waits; wait") as holder:
        holder.wait_for_line("waits")
        holder.interrupt(signal.SIGINT)
        assert holder.wait(TIMEOUT) == 3
        assert script.running(["stubborn-session"]) == []


def test_a_killed_job_takes_its_steps_with_it_but_not_an_earlier_jobs_daemon(script: Script) -> None:
    job = f'read kind; "{sys.executable}" -S step.py $kind >/dev/null 2>&1 & [ $kind = session-orphan ] && exit'
    command = [*CLI, "queue", "work", script.addr, script.name, "--", "sh", "-c", f"{job}; wait"]
    kinds = ["session-orphan", "session"]
    with kit.connect_blocking(script.addr) as shared, Process(command, script.directory) as worker:
        for kind in kinds:
            shared.queue(script.name).put(f"{kind}\n")
            eventually("the step", (script.directory / f"{kind}.started").exists)
        worker.kill()
        eventually("the end of the second job", lambda: not script.running(["session"]))
        assert script.running(kinds) == ["session-orphan"]


def test_the_daemons_of_a_script_that_succeeds_keep_running(script: Script) -> None:
    kinds = [*KINDS, DAEMON]
    with script.start("lock", kinds, then="exit 0") as holder:
        assert holder.wait(TIMEOUT) == 0
        assert script.running(kinds) == kinds


@pytest.mark.skipif(sys.platform != "linux", reason="macOS has no sigtimedwait")
@pytest.mark.parametrize("sender", ["{}", "({}) & wait"], ids=["script", "subshell"])
def test_a_script_can_signal_the_command_as_its_parent(script: Script, sender: str) -> None:
    steps = sender.format("kill -USR1 $PPID; while :; do sleep 0.05; done")
    with script.start("lock", [], then=f"trap 'exit 5' USR1; {steps}") as holder:
        assert holder.wait(TIMEOUT) == 5


@pytest.mark.skipif(not os.path.exists("/bin/ps"), reason="only systems without /proc need ps")
def test_ps_describes_a_process_as_the_kernel_does() -> None:
    listed = {process.pid: process for process in _guard._processes_from_ps()}
    assert listed[os.getpid()] == (os.getpid(), os.getppid(), os.getpgrp(), os.getsid(0), False)


@pytest.mark.skipif(not os.path.exists("/bin/ps"), reason="only systems without /proc need ps")
def test_ps_names_the_executable_of_a_shell(tmp_path: Path) -> None:
    with Process(["sh", "-c", "echo $$ > pid; echo started; while :; do sleep 0.1; done"], tmp_path) as shell:
        shell.wait_for_line("started")
        assert Path(_guard._executable_from_ps(int((tmp_path / "pid").read_text()))).name == "sh"
        shell.kill()
