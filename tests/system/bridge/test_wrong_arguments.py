"""No wrong argument of the C ABI crashes a program: each is refused."""

import sys
from pathlib import Path

from support.locations import PROGRAMS, ROOT
from support.running.processes import free_ports, run_command


def test_every_function_of_the_header_refuses_each_wrong_pointer(tmp_path: Path) -> None:
    program, header = PROGRAMS / "wrong_arguments.py", ROOT / "include" / "raftify.h"
    address = f"127.0.0.1:{free_ports(1)[0]}"
    done = run_command([sys.executable, str(program), str(header), str(tmp_path / "logs"), address], ROOT, timeout=120)
    last = done.stdout.splitlines()[-1:]
    assert (done.returncode, last) == (0, [line for line in last if line.startswith("refused: ")]), done.stderr + str(
        last
    )
