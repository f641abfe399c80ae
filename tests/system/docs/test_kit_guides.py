"""Runs the examples in docs/kit/ against `raftify_cli serve`, and the commands of `raftify_cli` for dicts and queues."""

import contextlib
import io
import json
import os
import re
import shlex
import signal
import sys
import textwrap
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from raftify_ffi import kit
from raftify_ffi.cli import run
from support.harness import ProcessCluster, serve, wait_settled_at
from support.plugins.leader_failures import Failure
from support.polling import TIMEOUT
from support.running.doc_examples import Block, blocks_of
from support.running.processes import CLI, Process, free_ports

#: Each test starts several programs, which takes a while on a busy machine.
pytestmark = pytest.mark.hangs_after(600)
ENVIRONMENT: Mapping[str, str] = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path), "PYTHONUNBUFFERED": "1"}
DONE = "that was all"


class Service:
    """A node, and a directory for programs that use it."""

    def __init__(self, addr: str, directory: Path) -> None:
        self.addr = addr
        self.directory = directory

    def start(self, name: str, text: str) -> Process:
        (self.directory / name).write_text(text.replace("127.0.0.1:7001", self.addr))
        return Process([sys.executable, name], self.directory, ENVIRONMENT)

    def cli(self, *arguments: str) -> tuple[int, str, str]:
        """Returns the exit code of a command line, and what it has written."""
        written, told = io.StringIO(), io.StringIO()
        with contextlib.redirect_stdout(written), contextlib.redirect_stderr(told):
            code = run(arguments)
        return code, written.getvalue(), told.getvalue()

    def type(self, line: str) -> str:
        """Returns what a line of a guide prints."""
        _, *arguments = shlex.split(line.replace("127.0.0.1:7001", self.addr))
        code, written, told = self.cli(*arguments)
        assert (code, told) == (0, ""), line
        return written


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    with ProcessCluster(tmp_path_factory.mktemp("service"), serve(), 1) as cluster:
        yield Service(cluster[1].addr, cluster.directory)


def of(*pages: str) -> dict[str, list[Block]]:
    """Returns the blocks of a guide by what the comments before them say."""
    found: dict[str, list[Block]] = {}
    for block in blocks_of("kit", *pages):
        assert block.directive, f"{pages}, line {block.line}: say in a comment before it how to run this block"
        found.setdefault(re.sub("save .*", "save", block.directive), []).append(block)
    return found


def inside(program: str, parts: list[Block]) -> str:
    """Returns the program with other lines in its `main`."""
    head, _, _ = program.partition("    async with kit.connect")
    lines = "\n".join(part.text for part in parts) + f'print("{DONE}", flush=True)\n'
    names = 'mail = shared.queue("mail")\n' if "mail" in program else ""
    connect = '    async with kit.connect("127.0.0.1:7001") as shared:\n'
    return f"{head}{connect}{textwrap.indent(names + lines, ' ' * 8)}\n\nasyncio.run(main())\n"


def test_three_commands_start_what_the_overview_says(tmp_path: Path, failure: Failure) -> None:
    guide = of("kit.md")
    assert guide.keys() == {"three nodes", "save"}
    ports = dict(zip(("7001", "7002", "7003"), map(str, free_ports(3))))

    def placed(text: str) -> str:
        return re.sub("700[123]", lambda port: ports[port[0]], text)

    visit, shop = guide["save"]
    with contextlib.ExitStack() as stack:
        nodes = []
        for line in placed(guide["three nodes"][0].text).splitlines():
            nodes.append(stack.enter_context(Process([*CLI, *shlex.split(line)[1:]], tmp_path, ENVIRONMENT)))
        wait_settled_at(f"127.0.0.1:{port}" for port in ports.values())
        (tmp_path / "visit.py").write_text(placed(visit.text))
        for number in (1, 2):
            with Process([sys.executable, "visit.py"], tmp_path, ENVIRONMENT) as program:
                program.wait_for_line(f"visit {number}")
            failure.fail_process(nodes[0])
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop" / "shop.py").write_text(placed(shop.text))
    with Process([sys.executable, "shop.py"], tmp_path / "shop", ENVIRONMENT) as program:
        program.wait_for_line("1")
        assert program.wait(TIMEOUT) == 0


@pytest.mark.parametrize(("page", "line"), [("channels.md", "hello"), ("rate-limits.md", "letter 3")])
def test_the_guides_to_channels_and_rate_limits_do_what_they_say(service: Service, page: str, line: str) -> None:
    guide = of(page)
    assert guide.keys() == {"save", "run beside the service"}
    for block in guide["save"]:
        with service.start("program.py", block.text) as program:
            program.wait_for_line(line)
    for command in guide["run beside the service"][0].text.splitlines():
        service.type(command)


def test_the_guides_to_caches_and_prefix_quotas_do_what_they_say(service: Service) -> None:
    _, block = of("dicts.md")["save"]
    with service.start("pages.py", block.text) as program:
        program.wait_for_line("cached: /blog /contact")
    (block,) = (block for block in blocks_of("reference", "quota.md") if block.directive)
    *_, listing = map(service.type, block.text.splitlines())
    assert "shop" in listing


def test_the_guide_to_locks_does_what_it_says(service: Service) -> None:
    guide = of("locks.md")
    assert guide.keys() == {"save", "in a program", "run beside the service"}
    report, ledger, blocking = guide["save"]
    with service.start("first.py", report.text) as first, service.start("second.py", report.text) as second:
        tokens = {one.wait_for_line("the token is").split()[-1] for one in (first, second)}
        assert len(tokens) == 2
    use = """
import asyncio
from raftify_ffi import Config, Raft, kit

async def main():
    config = Config(log_dir="ledger", request_timeout=120)
    async with Raft.build(1, "127.0.0.1:0", Ledger(), config) as raft, kit.on(raft) as shared:
        async with shared.lock("ledger") as earlier:
            await raft.call(Ledger.write, earlier, "a row")
        async with shared.lock("ledger") as later:
            await raft.call(Ledger.write, later, "another")
        try:
            await raft.call(Ledger.write, earlier, "too late")
        except Refused as error:
            print(list(raft.store.rows.values()), error, flush=True)

asyncio.run(main())
"""
    with service.start("ledger.py", ledger.text + use) as program:
        program.wait_for_line("['a row', 'another'] the lock has passed on")
    with service.start("more.py", inside(report.text, guide["in a program"])) as more:
        more.wait_for_line("elected in term")
        more.wait_for_line("['10.0.0.5:8000']")
        more.wait_for_line(DONE)
    with service.start("blocking.py", blocking.text) as program:
        program.wait_for_line("page 2")
        assert program.wait(TIMEOUT) == 0
    answers = ("holding the lock", "elected", "[]")
    for line, said in zip(guide["run beside the service"][0].text.splitlines(), answers, strict=True):
        with Process(
            [*CLI, *shlex.split(line.replace("127.0.0.1:7001", service.addr))[1:]], service.directory, ENVIRONMENT
        ) as program:
            program.wait_for_line(said)
            assert program.wait(TIMEOUT) == 0


@pytest.mark.prints_traceback("KeyboardInterrupt")
def test_the_guide_to_queues_does_what_it_says(service: Service) -> None:
    guide = of("queues.md", "timers.md")
    assert guide.keys() == {"save", "in a program", "beside totals.py", "run beside the service"}
    program, totals = guide["save"]
    with service.start("mail.py", program.text) as worker:
        worker.wait_for_line("to ann: hello")
        service.type('raftify_cli queue put --json 127.0.0.1:7001 mail \'{"to": "bob", "text": "hi"}\'')
        worker.wait_for_line("to bob: hi")
        # The line comes before the cluster knows that the job is done.
        while json.loads(service.type("raftify_cli queue show 127.0.0.1:7001"))["mail"]["taken"]:
            pass
        worker.interrupt(signal.SIGINT)
        worker.wait(TIMEOUT)
    service.type('raftify_cli queue put --json 127.0.0.1:7001 mail \'{"to": "cid", "text": "you"}\'')
    with service.start("more.py", inside(program.text, guide["in a program"])) as more:
        more.wait_for_line("to cid: you")
        more.wait_for_line(DONE)
    with service.start("totals.py", totals.text) as worker:
        with service.start("order.py", inside(program.text, guide["beside totals.py"])) as order:
            order.wait_for_line("13")
        worker.interrupt(signal.SIGTERM)
        assert worker.wait(TIMEOUT) == 0
    put, show = guide["run beside the service"][0].text.splitlines()
    assert int(service.type(put)) > 3
    counts = json.loads(service.type(show))
    assert counts["letters"] == {"waiting": 1, "delayed": 0, "taken": 0, "dead": 0, "workers": 0}
    assert sum(counts["mail"].values()) == 0


def test_the_guide_to_dicts_does_what_it_says(service: Service) -> None:
    guide = of("dicts.md")
    assert guide.keys() == {"save", "in a program", "follow", "run beside the service"}
    program, _ = guide["save"]
    with service.start("theme.py", program.text) as first:
        first.wait_for_line("blue {'colour': 'blue', 'offer': {'price': 5}}")
        first.wait_for_line("1")
        assert first.wait(TIMEOUT) == 0
    with service.start("money.py", inside(program.text, guide["in a program"])) as more:
        more.wait_for_line(DONE)
    assert json.loads(service.type("raftify_cli get 127.0.0.1:7001 money")) == {"ann": 90, "bob": 10}
    (follow,) = guide["follow"]
    begin = program.text.partition("async def main")[0] + follow.text
    main = """

async def main() -> None:
    async with kit.connect("127.0.0.1:7001") as shared:
        theme = shared.dict("theme")
        following = asyncio.ensure_future(follow(theme))
        while not following.done():
            await theme.set("size", "large")
            await asyncio.sleep(0.05)


asyncio.run(main())
"""
    with service.start("follow.py", begin + main) as copy:
        copy.wait_for_line("'size': 'large'")
    write, read = guide["run beside the service"][0].text.splitlines()
    service.type(write)
    assert json.loads(service.type(read)) == "small"


def test_the_command_line_has_dicts_and_queues(service: Service) -> None:
    version = int(service.type("raftify_cli set --json --if-version 0 127.0.0.1:7001 config sizes '[1, null]'"))
    assert json.loads(service.type("raftify_cli get 127.0.0.1:7001 config sizes")) == [1, None]
    refused = service.cli("set", "--if-version", "0", service.addr, "config", "sizes", "-5")
    assert (
        refused[0] == 4 and f"key 'sizes' in the dict 'config' has version {version}, not the expected 0" in refused[2]
    )
    service.type("raftify_cli set --ttl 1h 127.0.0.1:7001 config -name '5'")
    assert service.type("raftify_cli get --raw 127.0.0.1:7001 config -name") == "5\n"
    service.type("raftify_cli delete 127.0.0.1:7001 config -name")
    assert service.cli("get", service.addr, "config", "-name")[0] == 1
    assert service.cli("set", "--json", service.addr, "config", "a", "{")[0] == 2
    assert service.cli("set", "--ttl", "soon", service.addr, "config", "a", "b")[0] == 2

    service.type("raftify_cli queue put --attempts 1 127.0.0.1:7001 files 'a file'")
    service.type("raftify_cli queue put --priority -1 127.0.0.1:7001 files last")
    script = 'read -r name; echo got $name; test "$name" = last'
    with Process(
        [*CLI, "queue", "work", service.addr, "files", "--", "sh", "-c", script], service.directory, ENVIRONMENT
    ) as worker:
        worker.wait_for_line("got a file")
        worker.wait_for_line("got last")
        worker.interrupt(signal.SIGTERM)
        assert worker.wait(TIMEOUT) == 130
    (dead,) = json.loads(service.type("raftify_cli queue dead 127.0.0.1:7001 files"))
    assert (dead["value"], dead["attempts"]) == ("a file", 1) and "sh exited with code 1" in dead["reason"]
    service.type(f"raftify_cli queue revive 127.0.0.1:7001 files {dead['number']}")
    assert service.cli("queue", "revive", service.addr, "files", "1000000")[0] == 1
    assert "waiting" in service.cli("queue", "show", "-o", "table", service.addr)[1]
    with kit.connect_blocking(service.addr) as shared:
        shared.timers.every("tidy", "1d", queue="files")
    timers = json.loads(service.type("raftify_cli queue timers 127.0.0.1:7001"))
    assert re.fullmatch(r"every 1 day, 0:00:00, into files, next at \d{4}-\d\d-\d\d [\d:]{8} UTC", timers["tidy"])
    missing = service.cli("queue", "dead", service.addr, "flies")
    assert missing[0] == 4 and "no queue named 'flies'" in missing[2]
    assert service.cli("queue", "work", service.addr, "files", "no-such-program")[0] == 2


def test_the_job_of_a_killed_worker_goes_to_the_next_one(service: Service) -> None:
    service.type("raftify_cli queue put 127.0.0.1:7001 films 'a film'")
    work = (*CLI, "queue", "work", "--lease", "1s", service.addr, "films", "--", "sh", "-c")
    with Process([*work, "echo begun; exec sleep 5"], service.directory, ENVIRONMENT) as first:
        first.wait_for_line("begun")
        with Process([*work, "read -r name; echo got $name"], service.directory, ENVIRONMENT) as second:
            first.kill()
            second.wait_for_line("got a film")
