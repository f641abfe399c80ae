"""A forked child keeps no socket of its parent alive. As soon as the parent has closed, the port is
free and peers see the end of their connections."""

import os
import signal
import socket
import sys
from pathlib import Path

from support.locations import PROGRAMS
from support.polling import TIMEOUT
from support.running.child_environment import environment
from support.running.processes import Process, free_ports

PROGRAM = PROGRAMS / "forking_node.py"


def ends(connection: socket.socket) -> bool:
    """Whether the other side closes the connection. Its data is read before."""
    connection.settimeout(20.0)
    try:
        while connection.recv(65536):
            pass
    except TimeoutError:
        return False
    except ConnectionError:
        pass
    return True


def test_a_forked_child_keeps_no_socket_of_its_parent_alive(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    with socket.create_server(("127.0.0.1", 0)) as peer:
        peer.settimeout(TIMEOUT)
        command = [sys.executable, str(PROGRAM), str(tmp_path), f"127.0.0.1:{port}"]
        command.append(f"127.0.0.1:{peer.getsockname()[1]}")
        with Process(command, tmp_path, environment()) as process:
            process.wait_for_line("running")
            dialled_by_it, _ = peer.accept()
            with dialled_by_it, socket.create_connection(("127.0.0.1", port)) as dialled_by_us:
                # This makes sure that the node has accepted the connection: after the preface, it
                # first sends HTTP/2's settings.
                dialled_by_us.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0")
                dialled_by_us.settimeout(TIMEOUT)
                assert dialled_by_us.recv(1)
                process.send_line("fork")
                child = int(process.wait_for_line("forked ").removeprefix("forked "))
                try:
                    process.wait_for_line("closed")
                    socket.create_server(("127.0.0.1", port)).close()
                    assert ends(dialled_by_us)
                    assert ends(dialled_by_it)
                finally:
                    os.kill(child, signal.SIGKILL)
