"""A PostgreSQL primary with two standbys, which commits once one of them has synced."""

import os
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

from cluster import free_ports
from kit.django_page import postgres_programs


def start_postgres(stack: ExitStack, directory: Path) -> str:
    if (programs := postgres_programs()) is None:
        raise SystemExit("bench: install PostgreSQL from your system's packages")
    ports, user = free_ports(3), None if os.geteuid() else "postgres"  # it does not run as root
    if user:
        shutil.chown(directory, user)

    def run(program: str, *words: str) -> None:
        subprocess.run(
            [f"{programs}/{program}", *words], user=user, cwd=directory, check=True, stdout=subprocess.DEVNULL
        )

    url = f"postgresql://postgres@127.0.0.1:{ports[0]}"
    run("initdb", "--no-sync", "--auth=trust", "--encoding=UTF8", "--username=postgres", "0")
    for name, port in zip("012", ports):
        if name != "0":
            run("pg_basebackup", "--no-sync", "--checkpoint=fast", "--write-recovery-conf", "-d", url, "-D", name)
        options = f"-p {port} -h 127.0.0.1 -k '' -c synchronous_standby_names='ANY 1 (*)'"
        run("pg_ctl", "-D", name, "-l", f"{name}.log", "-o", options, "start")
        stack.callback(run, "pg_ctl", "-D", name, "-m", "immediate", "stop")
    os.sync()  # otherwise the first windows would write these files
    return url
