"""Tests `raftify_cli demo` as a user would: the page and its buttons, real process kills, and shutdown."""

import http.client
import json
import os
import re
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi.demo._chaos import Chaos
from raftify_ffi.demo._cluster import Cluster
from raftify_ffi.demo._node import ELECTION_TIMEOUT_S
from raftify_ffi.demo._view import View
from raftify_ffi.demo._web import WebServer
from raftify_ffi.demo._writer import Writer
from support.infrastructure.browser import Browser, open_browser
from support.polling import TIMEOUT
from support.running.cli_runner import raftify_cli
from support.running.processes import Process, free_ports, run_command

CLI = [sys.executable, "-m", "raftify_ffi.cli", "demo"]
Frame = dict[str, Any]


class Requests:
    """Sends HTTP requests to the demo's web server."""

    def __init__(self, port: int) -> None:
        self.port = port

    def ask(self, method: str, path: str, body: str = "", **headers: str) -> tuple[int, str]:
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT)
        try:
            connection.request(method, path, body.encode(), headers)
            reply = connection.getresponse()
            return reply.status, reply.read().decode()
        finally:
            connection.close()


class Demo(Requests):
    """A running demo."""

    def __init__(self, directory: Path) -> None:
        super().__init__(*free_ports(1))
        self.data = directory
        self.process = Process([*CLI, "--port", str(self.port)], directory, {**os.environ, "TMPDIR": str(directory)})

    def press(self, path: str, body: str = "") -> None:
        assert self.ask("POST", path, body) == (200, "done\n"), path

    def wait(self, what: str, shown: Callable[[Frame], Any], timeout: float = TIMEOUT) -> Frame:
        """Reads frames until `shown` is true for one. The timeout only stops a broken demo from hanging the test."""
        deadline = time.monotonic() + timeout
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=timeout)
        try:
            connection.request("GET", "/events")
            for line in connection.getresponse():
                if line.startswith(b"data: "):
                    frame: Frame = json.loads(line[6:])
                    if shown(frame):
                        return frame
                    assert time.monotonic() < deadline, f"{what}: not within {timeout:g} s, but {frame}"
        finally:
            connection.close()
        raise AssertionError(f"{what}: the demo has ended\n{self.process.text()}")

    def wait_for_leader(self) -> Frame:
        return self.wait("a leader", lambda frame: frame["leader"] and frame["answered"])


def node_of(frame: Frame, node_id: int) -> dict[str, Any]:
    (node,) = [node for node in frame["nodes"] if node["id"] == node_id]
    return dict(node)


def runs(pid: int) -> bool:
    """Returns whether the process is alive. A zombie is not."""
    try:
        os.kill(pid, 0)
        state = Path(f"/proc/{pid}/stat")
        return not Path("/proc/self").exists() or state.read_text().rpartition(")")[2].split()[0] != "Z"
    except ProcessLookupError, FileNotFoundError:
        return False


@pytest.fixture
def demo(tmp_path: Path) -> Iterator[Demo]:
    started = Demo(tmp_path)
    with started.process:
        started.process.wait_for_line(f"open http://127.0.0.1:{started.port}/")
        yield started


@pytest.fixture
def idle(tmp_path: Path) -> Iterator[Requests]:
    """An in-process web server whose nodes are not started."""
    cluster = Cluster(tmp_path)
    chaos = Chaos(cluster)
    with WebServer(0, cluster, chaos, View(cluster, Writer(cluster), chaos)) as page:
        threading.Thread(target=page.serve_forever, daemon=True).start()
        yield Requests(page.server_port)
        page.shutdown()
    cluster.close()


def test_a_killed_leader_is_replaced_and_nothing_is_lost(demo: Demo) -> None:
    before = demo.wait_for_leader()
    said = "<i>still here</i>"
    demo.press("/text", said)
    demo.press(f"/nodes/{before['leader']}/kill")
    killed = node_of(
        demo.wait("the kill is shown", lambda frame: frame["leader"] != before["leader"]), before["leader"]
    )
    assert (killed["state"], killed["reason"]) == ("ended", "SIGKILL")

    after = demo.wait("another node leads", lambda frame: frame["leader"] not in (0, before["leader"]))
    assert after["reigns"][-1]["term"] > before["reigns"][-1]["term"]
    demo.wait("the writes go on", lambda frame: frame["answered"] > after["answered"] + 1)
    demo.wait("the pause is shown", lambda frame: any("writes paused for" in one["text"] for one in frame["news"]))
    with pytest.raises(ConnectionRefusedError):  # the others need this refusal for a fast failover
        socket.create_connection(("127.0.0.1", int(killed["addr"].rpartition(":")[2]))).close()
    demo.press(f"/nodes/{killed['id']}/start")

    def is_back(frame: Frame) -> bool:
        node = node_of(frame, killed["id"])
        return bool(node["state"] == "running" and node["applied"] > after["nodes"][0]["applied"])

    back = demo.wait("it has caught up", is_back)
    assert back["lost"] == 0
    demo.wait("every node has the text", lambda frame: {node["text"] for node in frame["nodes"]} == {said})
    pids = [node["pid"] for node in back["nodes"]]
    assert all(map(runs, pids))

    demo.process.interrupt(signal.SIGINT)
    assert demo.process.wait(TIMEOUT) == 0
    assert not any(map(runs, pids)), "Ctrl-C ends every process"
    assert list(demo.data.iterdir()) == [], "and removes the data"


def test_only_its_own_page_can_press_its_buttons(idle: Requests) -> None:
    port = idle.port
    ours = f"http://127.0.0.1:{port}"
    for status, method, path, headers in [
        (200, "GET", "/", {}),
        (200, "GET", "/page.js", {"Host": f"localhost:{port}"}),
        (403, "GET", "/", {"Host": "elsewhere.example"}),
        (403, "GET", "/events", {"Origin": "https://elsewhere.example"}),
        (403, "POST", "/chaos/on", {"Origin": "https://elsewhere.example"}),
        (403, "POST", "/chaos/on", {"Origin": "null"}),
        (403, "POST", "/chaos/on", {"Origin": "http://127.0.0.1:1"}),  # another program's page on this machine
        (403, "POST", "/chaos/on", {"Host": f"elsewhere.example:{port}", "Origin": "http://elsewhere.example"}),
        (404, "POST", "/nodes/1/eat", {"Origin": ours}),
        (404, "GET", "/../_node.py", {}),
        (409, "POST", "/nodes/9/kill", {"Origin": ours}),
        (200, "POST", "/chaos/off", {"Origin": ours}),
    ]:
        assert idle.ask(method, path, **headers)[0] == status, (method, path, headers)
    assert idle.ask("POST", "/text", "x" * 5000)[0] == 413


@pytest.mark.deep
def test_every_button_does_what_it_says(demo: Demo) -> None:
    def is_healthy(frame: Frame) -> bool:
        return all(one["state"] == "running" and one["leader"] == frame["leader"] != 0 for one in frame["nodes"])

    demo.wait_for_leader()
    leader = demo.wait("all nodes have started", is_healthy)["leader"]
    follower = leader % 3 + 1
    demo.press(f"/nodes/{follower}/lead")
    demo.wait("the leadership is handed over", lambda frame: frame["leader"] == follower)

    demo.press(f"/nodes/{follower}/cut")
    demo.wait("the isolated leader is replaced", lambda frame: frame["leader"] not in (0, follower))
    demo.press(f"/nodes/{follower}/mend")
    demo.wait("it follows again", lambda frame: node_of(frame, follower)["leader"] == frame["leader"] != 0)

    leader = demo.wait_for_leader()["leader"]
    demo.press(f"/nodes/{leader}/pause")
    demo.wait("the paused leader is replaced", lambda frame: frame["leader"] not in (0, leader))
    demo.press(f"/nodes/{leader}/resume")
    demo.wait("it goes on", lambda frame: node_of(frame, leader)["leader"] == frame["leader"] != 0)

    demo.press("/chaos/on")
    demo.wait(
        "a node is broken", lambda frame: any(node["state"] != "running" or node["cut"] for node in frame["nodes"])
    )
    demo.press("/chaos/off")
    whole = demo.wait("it is repaired", is_healthy)

    # The CLI command that the page shows beside a button has the same effect.
    spare = whole["spare"]
    added = ["member", "add", whole["nodes"][0]["addr"], str(spare["id"]), spare["addr"], "--timeout", "60"]
    assert raftify_cli(demo.data, *added).returncode == 0
    demo.wait("the new node runs", lambda frame: len(frame["nodes"]) == 4 and is_healthy(frame))
    demo.press("/nodes/1/replace")

    def has_moved(frame: Frame) -> bool:
        return [node["id"] for node in frame["nodes"]] == [5, 2, 3, 4]

    assert demo.wait("node 5 has taken the place of node 1", has_moved)["lost"] == 0


def test_a_node_that_is_resumed_before_its_first_report_is_still_starting(tmp_path: Path) -> None:
    # Nodes run in this directory, so they import this module instead of the package, and never report.
    (tmp_path / "raftify_ffi.py").write_text("import signal; signal.pause()")
    with closing(Cluster(tmp_path)) as cluster:
        cluster.start()
        node = cluster["1"]
        cluster.pause(node)
        cluster.resume(node)
        cluster.look()
        assert (node.state, cluster.leader) == ("starting", None)


def test_no_paused_node_stays_behind_when_the_demo_itself_is_killed(demo: Demo) -> None:
    demo.wait_for_leader()
    demo.press("/nodes/2/pause")
    pids = [node["pid"] for node in demo.wait_for_leader()["nodes"]]
    demo.process.kill()
    deadline = time.monotonic() + TIMEOUT
    while left := [pid for pid in pids if runs(pid)]:
        assert time.monotonic() < deadline, f"these run on: {left}"
        time.sleep(0.05)


def test_a_port_in_use_is_reported_in_one_line(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        done = run_command([*CLI, "--port", str(port)], tmp_path)
    assert done.returncode == 2
    assert re.fullmatch(rf"raftify_cli: cannot listen on port {port}: .*; choose another --port, .*\n", done.stderr)


# ---- the page


@pytest.mark.deep
async def test_the_page_shows_the_next_leader_and_the_data(demo: Demo, tmp_path: Path) -> None:
    async with open_browser(tmp_path) as browser:
        await use_the_page(browser, f"http://127.0.0.1:{demo.port}/")


async def use_the_page(browser: Browser, url: str) -> None:
    await browser.call("Page.navigate", url=url)
    leader = "document.querySelector('article.leads h2 span')?.textContent"
    before = await browser.wait_for(leader)
    timing = await browser.wait_for("document.querySelector('#timing').innerText")
    assert timing.startswith(f"Election timeout: {ELECTION_TIMEOUT_S * 1000:.0f} ms, shorter than the default.")
    await browser.wait_for("document.querySelector('#text').value = '<b>kept</b>'")
    await browser.wait_for("document.querySelector('#say button').click() === undefined")
    texts = "[...document.querySelectorAll('article .text')].map(text => text.textContent).join()"
    await browser.wait_for(f"{texts} === '<b>kept</b>,<b>kept</b>,<b>kept</b>'")
    await browser.wait_for("document.querySelector('#kill').click() === undefined")
    after = await browser.wait_for(f"{leader} && {leader} !== '{before}' && {leader}")
    assert after.startswith("Node ")
    await browser.wait_for("document.querySelector('#state').textContent.includes('Writes paused for')")
    answered = "document.querySelector('#answered').textContent"
    then = (await browser.call("Runtime.evaluate", expression=answered))["result"]["value"]
    await browser.wait_for(f"{answered} !== '{then}'")
    assert await browser.wait_for("document.querySelector('#lost').textContent") == "0"
    assert await browser.wait_for(texts) == ",".join(["<b>kept</b>"] * 3)
    await browser.wait_for("document.querySelector('article.down .badge')?.textContent === 'Killed'")
    essentials = "#timeout, #legend, article h2, article canvas"
    boxes = f"[...document.querySelectorAll('{essentials}')].map(one => one.getBoundingClientRect())"
    for width in (390, 800, 1400):
        size = {"width": width, "height": 660, "deviceScaleFactor": 1, "mobile": False}
        await browser.call("Emulation.setDeviceMetricsOverride", **size)
        await browser.wait_for(f"innerWidth === {width} && document.documentElement.scrollWidth <= {width}")
        # The election timeout, the legend and all three nodes are visible without scrolling.
        await browser.wait_for(f"{boxes}.every(box => box.height && box.top >= 0 && box.bottom <= innerHeight)")
        # The list has room for nine events, and scrolls to the others.
        style = "getComputedStyle(document.querySelector('#news'))"
        await browser.wait_for(f"parseFloat({style}.height) >= 9 * parseFloat({style}.lineHeight)")
        assert await browser.wait_for(f"{style}.overflowY") == "auto"
