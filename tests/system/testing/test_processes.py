"""The helpers that the tests themselves rely on."""

from __future__ import annotations

import json
import sys
from pathlib import Path

from locations import SUPPORT
from processes import free_ports, run_command

TAKES_PORTS = """
import json, sys
sys.path.insert(0, sys.argv[1])
from processes import free_ports
print(json.dumps(free_ports(300)))
"""


def test_no_port_is_given_twice(tmp_path: Path) -> None:
    """A program may not listen yet on a port that it was given. So the same port could be given to
    two servers of one member, or to two processes."""
    ports = [port for _ in range(300) for port in free_ports(1)]
    done = run_command([sys.executable, "-c", TAKES_PORTS, str(SUPPORT)], tmp_path)
    ports += json.loads(done.stdout)
    assert len(set(ports)) == len(ports) == 600
