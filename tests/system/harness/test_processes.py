"""The helpers that the tests themselves rely on."""

import json
import sys
from pathlib import Path

from support.locations import TESTS
from support.running.processes import Process, free_ports, run_command

TAKES_PORTS = """
import json, sys
sys.path.insert(0, sys.argv[1])
from support.running.processes import free_ports
print(json.dumps(free_ports(300)))
"""


def test_no_port_is_given_twice(tmp_path: Path) -> None:
    """A program may not listen yet on a port that it was given. So the same port could be given to
    two servers of one member, or to two processes."""
    ports = [port for _ in range(300) for port in free_ports(1)]
    done = run_command([sys.executable, "-c", TAKES_PORTS, str(TESTS)], tmp_path)
    ports += json.loads(done.stdout)
    assert len(set(ports)) == len(ports) == 600


def test_the_output_includes_lines_that_no_wait_has_read(tmp_path: Path) -> None:
    with Process(["printf", r"first\nsecond\nunfinished"], tmp_path) as process:
        process.wait_for_line("first")
        assert process.wait() == 0
        assert process.text() == "first\nsecond\nunfinished"


def test_a_wait_continues_after_the_previous_one_or_searches_all_output(tmp_path: Path) -> None:
    with Process(["printf", r"ready\nack 1\nack 2"], tmp_path) as process:
        assert [process.wait_for_line("ack"), process.wait_for_line("ack")] == ["ack 1", "ack 2"]
        assert process.wait_for_output("ready") == "ready"
        assert process.read_line() is None
