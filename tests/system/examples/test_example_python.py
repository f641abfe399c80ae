"""The example cluster, used as by a user: real processes, HTTP, Ctrl-C, kill -9."""

import asyncio
import functools
import json
import re
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from support.harness import wait_settled_at
from support.locations import ROOT
from support.polling import TIMEOUT, eventually
from support.running.processes import Process, free_ports

EXAMPLE = ROOT / "examples" / "python"
pytestmark = pytest.mark.xdist_group("python example")


@dataclass(frozen=True)
class Member:
    raft: str
    web: str
    process: Process


def fetch(
    method: str, url: str, body: bytes | None = None, charset: str = "utf-8", headers: dict[str, str] | None = None
) -> tuple[int, str]:
    """Returns status and body. The status is 0 if nobody answers."""

    async def work() -> tuple[int, str]:
        given = {"Content-Type": f"text/plain; charset={charset}", **(headers or {})}
        timeout = aiohttp.ClientTimeout(total=TIMEOUT)
        try:
            async with (
                aiohttp.ClientSession(timeout=timeout) as session,
                session.request(method, url, data=body, headers=given) as reply,
            ):
                return reply.status, await reply.text()
        except (TimeoutError, aiohttp.ClientError) as error:
            return 0, repr(error)

    return asyncio.run(work())


def put(url: str) -> tuple[int, str]:
    """Puts the value until the cluster has a leader that accepts it. Putting the same value again
    does no harm."""

    def answer() -> tuple[int, str] | None:
        status, body = fetch("PUT", url)
        return None if status >= 500 else (status, body)

    answered: tuple[int, str] = eventually(f"PUT {url}", answer)
    return answered


def knows_leader(member: Member) -> bool:
    status, body = fetch("GET", f"http://{member.web}/leader")
    return status == 200 and body != "0"


def follows(member: Member, leader: int) -> bool:
    return fetch("GET", f"http://{member.web}/leader") == (200, str(leader))


def votes(member: Member) -> bool:
    code, body = fetch("GET", f"http://{member.web}/debug")
    if code != 200:
        return False
    status = json.loads(body)
    return status["node_id"] in status["voters"]


def start(directory: Path, raft: str, *options: str) -> Member:
    (port,) = free_ports(1)
    web = f"127.0.0.1:{port}"
    command = [sys.executable, str(EXAMPLE / "main.py"), "--raft-addr", raft, "--web-server", web, *options]
    return Member(raft, web, Process(command, directory))


@contextmanager
def three_nodes(directory: Path) -> Iterator[list[Member]]:
    """Runs three nodes from one cluster.toml, each of which knows a leader."""
    ports = free_ports(3)
    (directory / "cluster.toml").write_text(
        "".join(
            f'[[raft.peers]]\nip = "127.0.0.1"\nport = {port}\nnode_id = {node_id}\nrole = "voter"\n'
            for node_id, port in enumerate(ports, 1)
        )
    )
    members = [start(directory, f"127.0.0.1:{port}", "--config", "cluster.toml") for port in ports]
    try:
        for member in members:
            eventually(f"{member.raft} knows a leader", functools.partial(knows_leader, member))
        wait_settled_at(member.raft for member in members)
        yield members
    finally:
        for member in members:
            member.process.close()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Member]]:
    """The tests share these nodes. Each uses its own keys, and leaves the same three members running."""
    with three_nodes(tmp_path_factory.mktemp("cluster")) as members:
        yield members


def test_what_is_put_on_one_node_is_read_on_all(cluster: list[Member]) -> None:
    first, *_ = cluster
    assert put(f"http://{first.web}/store/a/1") == (200, "OK")
    assert fetch("GET", f"http://{first.web}/put/b/2") == (200, "OK")
    for member in cluster:
        assert fetch("GET", f"http://{member.web}/store/a") == (200, "1")
        assert fetch("GET", f"http://{member.web}/get/b") == (200, "2")
        assert fetch("GET", f"http://{member.web}/store/nothing")[0] == 404
        assert fetch("GET", f"http://{member.web}/size") == (200, "3")


def test_the_routes_that_describe_the_cluster_agree(cluster: list[Member]) -> None:
    addresses = {str(node_id): member.raft for node_id, member in enumerate(cluster, 1)}
    for node_id, member in enumerate(cluster, 1):
        assert json.loads(fetch("GET", f"http://{member.web}/peers")[1]) == addresses
        status = json.loads(fetch("GET", f"http://{member.web}/debug")[1])
        assert (status["node_id"], status["addr"], status["voters"]) == (node_id, member.raft, [1, 2, 3])


def test_a_request_that_makes_no_sense_is_the_callers_fault_and_says_why(cluster: list[Member]) -> None:
    store, hand_on = f"http://{cluster[0].web}/store/k", f"http://{cluster[0].web}/transfer_leader/"
    wrong: list[tuple[int, str, str, str, bytes, str]] = [
        (400, "not valid text", "PUT", store, b"\xff\xfe", "utf-8"),
        (400, "not valid text", "PUT", store, b"x", "nope"),
        (400, "InvalidConfig", "POST", f"{hand_on}0", b"", "utf-8"),
        (400, "InvalidConfig", "POST", f"{hand_on}{2**64}", b"", "utf-8"),
        (405, "Not Allowed", "DELETE", store, b"", "utf-8"),
        (404, "Not Found", "PUT", f"http://{cluster[0].web}/store/", b"x", "utf-8"),
    ]
    for status, part, method, url, body, charset in wrong:
        got, said = fetch(method, url, body, charset)
        assert (got, part in said) == (status, True), (method, url, got, said)
    assert fetch("GET", store)[0] == 404, "none of them has set the key"
    assert fetch("PUT", store, "schön".encode("latin-1"), "latin-1") == (200, "OK")
    assert fetch("GET", store) == (200, "schön")


def test_a_failed_call_returns_a_fixed_message(cluster: list[Member]) -> None:
    status, body = fetch("POST", f"http://{cluster[0].web}/transfer_leader/0")
    assert status == 400
    assert json.loads(body) == {
        "error": "InvalidConfig",
        "message": "The request has an invalid value.",
        "committed": False,
        "retryable": False,
    }


def test_other_pages_of_the_browser_change_nothing(cluster: list[Member]) -> None:
    here = f"http://{cluster[0].web}"
    for headers, path, status in [
        ({"Sec-Fetch-Site": "cross-site"}, "/put/c/stolen", 403),
        ({"Origin": "https://elsewhere.example"}, "/put/c/stolen", 403),
        ({"Sec-Fetch-Site": "cross-site"}, "/", 200),  # a link to the page
        ({"Sec-Fetch-Site": "same-origin", "Origin": here}, "/put/c/ours", 200),
    ]:
        assert fetch("GET", here + path, headers=headers)[0] == status, (headers, path)
    assert fetch("GET", f"{here}/store/c") == (200, "ours")


def test_leadership_is_handed_on_and_a_snapshot_taken(cluster: list[Member]) -> None:
    leader = int(fetch("GET", f"http://{cluster[0].web}/leader")[1])
    successor = leader % 3 + 1
    hand_on = f"http://{cluster[leader - 1].web}/transfer_leader/{successor}"
    eventually("leadership is handed on", lambda: fetch("POST", hand_on) == (200, "OK"))
    for member in cluster:
        eventually(
            "everybody follows the successor",
            functools.partial(follows, member, successor),
        )
    assert put(f"http://{cluster[0].web}/store/snapshotted/v")[0] == 200
    status, body = fetch("POST", f"http://{cluster[0].web}/snapshot")
    assert status == 200 and json.loads(body)["index"] > 0


def test_the_page_needs_nothing_from_elsewhere_and_is_fed_live(cluster: list[Member]) -> None:
    status, page = fetch("GET", f"http://{cluster[0].web}/")
    assert status == 200 and "<title>" in page
    assert re.findall(r"(?:src|href)=[\"'](?!data:)", page) == []
    assert "http:" not in page and "https:" not in page

    async def first_event() -> dict[str, Any]:
        async with aiohttp.ClientSession() as session, session.get(f"http://{cluster[0].web}/events") as reply:
            line = (await reply.content.readline()).decode()
            assert line.startswith("data: ")
            event: dict[str, Any] = json.loads(line.removeprefix("data: "))
            return event

    event = asyncio.run(asyncio.wait_for(first_event(), TIMEOUT))
    assert event["served_by"] == 1
    assert [node["node_id"] for node in event["nodes"]] == [1, 2, 3]


def test_a_fourth_node_joins_serves_and_leaves(cluster: list[Member], tmp_path: Path) -> None:
    assert put(f"http://{cluster[0].web}/store/before/joining")[0] == 200
    fourth = start(tmp_path, f"127.0.0.1:{free_ports(1)[0]}", "--peer-addr", cluster[0].raft)
    with fourth.process:
        # The node is a learner first, and a voter when it has caught up. Only then has its join
        # ended.
        eventually("the fourth is a voter", functools.partial(votes, fourth))
        assert fetch("GET", f"http://{fourth.web}/size") == (200, "4")
        assert fetch("GET", f"http://{fourth.web}/store/before") == (200, "joining")
        assert fetch("POST", f"http://{fourth.web}/leave") == (200, "OK")
        assert fourth.process.wait(TIMEOUT) == 0
    eventually("three are left", lambda: all(fetch("GET", f"http://{one.web}/size") == (200, "3") for one in cluster))


@pytest.mark.deep
def test_a_node_that_is_killed_comes_back_with_its_data(tmp_path: Path) -> None:
    with three_nodes(tmp_path) as (first, _, third):
        assert put(f"http://{first.web}/store/kept/yes")[0] == 200
        third.process.kill()
        assert put(f"http://{first.web}/store/meanwhile/too")[0] == 200
        again = start(tmp_path, third.raft, "--config", "cluster.toml")
        with again.process:
            eventually("it knows a leader again", lambda: knows_leader(again))
            assert fetch("GET", f"http://{again.web}/store/kept") == (200, "yes")
            assert fetch("GET", f"http://{again.web}/store/meanwhile") == (200, "too")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_node_ends_in_order_on_a_signal(tmp_path: Path, number: signal.Signals) -> None:
    alone = start(tmp_path, f"127.0.0.1:{free_ports(1)[0]}", "--ignore-static-bootstrap")
    with alone.process:
        eventually("it leads alone", lambda: knows_leader(alone))
        alone.process.interrupt(number)
        assert alone.process.wait(TIMEOUT) == 0


@pytest.mark.deep
@pytest.mark.parametrize(
    ("content", "explained"),
    [
        ('[[raft.peers]]\nip = "127.0.0.1"\nport = 60061\nnode_id = 1\n', "127.0.0.1:1 is not in cluster.toml"),
        ('[[raft.peers]]\nip = "127.0.0.1"\nnode_id = 1\n', "cluster.toml: 'port' is missing"),
        ("[[raft", "cluster.toml: "),
        (None, "cluster.toml: No such file or directory; name the file"),
    ],
)
def test_a_file_that_cannot_be_used_is_explained(tmp_path: Path, content: str | None, explained: str) -> None:
    if content is not None:
        (tmp_path / "cluster.toml").write_text(content)
    with start(tmp_path, "127.0.0.1:1", "--config", "cluster.toml").process as process:
        process.wait_for_line(explained)
        assert process.wait(TIMEOUT) != 0
        assert "Traceback" not in process.text()


@pytest.mark.deep
@pytest.mark.parametrize("web", [None, "127.0.0.1:http", "127.0.0.1:99999"])
def test_an_address_that_the_web_server_cannot_have_is_explained(tmp_path: Path, web: str | None) -> None:
    """With `None`, the web server is given the address where the node itself listens."""
    raft = f"127.0.0.1:{free_ports(1)[0]}"
    command = [sys.executable, str(EXAMPLE / "main.py"), "--raft-addr", raft, "--ignore-static-bootstrap"]
    with Process([*command, "--web-server", web or raft], tmp_path) as process:
        process.wait_for_line(f"the web server cannot listen on {web or raft}")
        assert process.wait(TIMEOUT) != 0
        assert "Traceback" not in process.text()
