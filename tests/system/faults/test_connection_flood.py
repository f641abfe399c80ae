"""Connections of unknown peers cost a node neither its log nor its snapshots, however many there
are."""

import json
import socket
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from support.locations import PROGRAMS
from support.polling import TIMEOUT
from support.running.child_environment import environment
from support.running.processes import Process, free_ports

#: The tests make hundreds of writes one after the other, on any disk.
pytestmark = pytest.mark.hangs_after(600)

#: The descriptors of the node's process. They are more than the node needs itself, and fewer than
#: the unknown peers would take.
DESCRIPTORS = 120
STRANGERS = 300


@pytest.mark.parametrize("says", [b"", b"GET / HTTP/1.1\r\n"])
def test_idle_connections_do_not_use_up_the_descriptors(tmp_path: Path, log_engine: str, says: bytes) -> None:
    port = free_ports(1)[0]
    node = [
        sys.executable,
        str(PROGRAMS / "writing_node.py"),
        "1",
        str(tmp_path),
        json.dumps({1: f"127.0.0.1:{port}"}),
        log_engine,
    ]
    limited = ["/bin/sh", "-c", f'ulimit -n {DESCRIPTORS} && exec "$@"', "sh", *node]
    with ExitStack() as stack:
        process = Process(limited, tmp_path, environment())
        stack.callback(process.close)
        process.wait_for_line("ack ")
        for _ in range(STRANGERS):
            stranger = stack.enter_context(socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT))
            stranger.settimeout(TIMEOUT)
            if says:
                try:
                    stranger.sendall(says)
                except OSError:  # closed at once: there are too many
                    pass
        # The connections are there before the log makes its next files, and stay while the node
        # makes snapshots of 300 entries each.
        for _ in range(2000):
            process.wait_for_line("ack ")
        assert not any("not acknowledged" in line for line in process.output), process.text()
        process.send_line("stop")
        process.send_line("dump")
        process.wait_for_line("stopped")
        kept = set(json.loads(process.wait_for_line("all ").removeprefix("all ")))
        assert {line.removeprefix("ack ") for line in process.output if line.startswith("ack ")} <= kept
        process.close_input()
        assert process.wait(TIMEOUT) == 0, process.text()
    assert list(tmp_path.glob("node-1/**/*snap*")), "snapshots were taken meanwhile"
