"""Spans of OpenTelemetry for proposals and for `apply`. A provider can be set once in a process, so each test is a program."""

import json
import sys
from pathlib import Path
from typing import Any

import pytest

from support.running.cli_runner import environment_with_scripts
from support.running.processes import free_ports, run_command

PROGRAM = """
import array, asyncio, json, socket, sys

traced = sys.argv[2] == "traced"
if traced:
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import SimpleSpanProcessor
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
    spans = InMemorySpanExporter()
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(spans))
    trace.set_tracer_provider(provider)

from raftify_ffi import ApplyError, Config, Raft, RaftError, RaftServiceClient, Replicated, command

class Store(Replicated):  # deterministic, so that invalid commands are committed and applied too
    data: dict[str, str]

    def __init__(self) -> None:
        self.data = {}

    @command
    def put(self, key: str, value: str) -> None:
        self.data[key] = value

async def main():
    host, port = sys.argv[1].split(":")
    raft = Raft.build(1, sys.argv[1], Store(), Config(log_dir="logs"), None)
    with socket.create_server((host, int(port))):
        try:
            await raft.run()
        except RaftError:
            pass  # the port is taken, and the same node is started again
    async with raft:
        await raft.wait_for(leader=True, timeout=60)
        if not traced:
            assert "propose" not in vars(raft) and "opentelemetry" not in sys.modules
            assert raft._running.applier._spans is None
            print(json.dumps(await raft.call(Store.put, "a", "b")))
            return
        with trace.get_tracer("program").start_as_current_span("request"):
            await raft.within(60).call(Store.put, "a", "b")
        async with RaftServiceClient.connect(raft.addr) as client:
            await client.within(60).call(Store.put, "a", "c")
        for refused in (raft.propose(b"no call"), raft.propose_many(iter([b"none", b"none", b"of them"]))):
            try:
                await refused
            except RaftError:
                pass
        assert not raft._running.applier._spans._under_way
        finished = spans.get_finished_spans()
        try:
            await raft.propose(array.array("B", b"any buffer is one command"))
        except ApplyError:
            pass
    print(json.dumps([{
        "name": span.name, "status": span.status.status_code.name, "attributes": dict(span.attributes),
        "parent": span.parent and span.parent.span_id, "id": span.context.span_id,
    } for span in finished]))

asyncio.run(main())
"""


def run(directory: Path, mode: str) -> Any:
    (directory / "program.py").write_text(PROGRAM)
    command = [sys.executable, "program.py", f"127.0.0.1:{free_ports(1)[0]}", mode]
    done = run_command(command, directory, environment_with_scripts())
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout.splitlines()[-1])


@pytest.fixture(scope="module")
def spans(tmp_path_factory: pytest.TempPathFactory) -> Any:
    pytest.importorskip("opentelemetry.sdk")
    return run(tmp_path_factory.mktemp("traced"), "traced")


def test_a_proposal_is_a_span_of_the_request_that_made_it(spans: Any) -> None:
    (request,) = [span for span in spans if span["name"] == "request"]
    calls = [span for span in spans if span["name"] == "raftify Store.put"]
    assert [call["parent"] for call in calls] == [request["id"], None], "one each, though the node was started twice"
    assert calls[0]["attributes"] == {"raftify.node_id": 1} and calls[0]["status"] == "UNSET"
    assert calls[1]["attributes"].keys() == {"raftify.addrs"}
    assert [span["status"] for span in spans if span["name"] == "raftify propose"][-2:] == ["ERROR", "ERROR"]


def test_apply_is_a_span_within_that_of_the_proposal_on_the_node_that_made_it(spans: Any) -> None:
    calls = {span["id"]: span for span in spans if span["name"] in ("raftify Store.put", "raftify propose")}
    applies = [span for span in spans if span["name"] == "raftify apply"]
    # Each call has one, but for the client's: the node that applies that command has not proposed it.
    theirs = {one for one, call in calls.items() if "raftify.node_id" in call["attributes"]}
    assert sorted(apply["parent"] for apply in applies) == sorted(theirs) and len(theirs) == len(calls) - 1
    assert all(apply["status"] == calls[apply["parent"]]["status"] for apply in applies)


def test_a_program_without_opentelemetry_pays_nothing(tmp_path: Path) -> None:
    assert run(tmp_path, "plain") is None
