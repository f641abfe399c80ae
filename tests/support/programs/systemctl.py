"""Stands in for `systemctl start`, `enable --now`, `restart` and `stop`. It does not restart a service that ends."""

import contextlib
import fcntl
import os
import pwd
import shlex
import signal
import subprocess
import sys
from pathlib import Path
from string import Template

STATE = Path("/var/lib/services")
KNOWN = {"Wants", "After", "RequiresMountsFor", "WantedBy", "Restart", "RestartSec"}


def assignments(path: Path) -> dict[str, str]:
    return dict(line.split("=", 1) for line in path.read_text().replace("\\\n", " ").splitlines() if "=" in line)


def start(name: str) -> None:
    unit = assignments(Path(f"/etc/systemd/system/{name}.service"))
    user = pwd.getpwnam(unit.pop("User"))
    variables = {"PATH": os.defpath, "HOME": user.pw_dir, "PYTHONPATH": os.environ.get("PYTHONPATH", "")}
    if file := unit.pop("EnvironmentFile", None):
        variables |= assignments(Path(file))
    if directory := unit.pop("StateDirectory", None):
        Path("/var/lib", directory).mkdir(exist_ok=True)
        os.chown(Path("/var/lib", directory), user.pw_uid, user.pw_gid)
    # The service may read every file, because the tests' Python can be in root's home directory.
    command = ["setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"]
    command += ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]
    command += [Template(word).substitute(variables) for word in shlex.split(unit.pop("ExecStart"))]
    directory = unit.pop("WorkingDirectory", "/")
    assert unit.keys() <= KNOWN, unit
    with open(STATE / f"{name}.log", "a") as log:
        fcntl.flock(log, fcntl.LOCK_EX | fcntl.LOCK_NB)  # held until the service's last process ends
        streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
        service = subprocess.Popen(command, cwd=directory, env=variables, start_new_session=True, **streams)
    (STATE / f"{name}.pid").write_text(str(service.pid))


def stop(name: str) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(int((STATE / f"{name}.pid").read_text()), signal.SIGTERM)
    with open(STATE / f"{name}.log") as log:
        fcntl.flock(log, fcntl.LOCK_EX)
    (STATE / f"{name}.pid").unlink()


STATE.mkdir(exist_ok=True)
action, *names = " ".join(sys.argv[1:]).replace("enable --now", "start").split()
for name in names:
    for step in {"start": [start], "stop": [stop], "restart": [stop, start]}[action]:
        step(name)
