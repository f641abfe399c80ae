"""Control characters in names, values and errors do not reach a terminal or a log unescaped."""

import asyncio
import json
import logging
import random
import sys
from pathlib import Path
from typing import Any

import pytest
from rich.text import Text

import raftify_ffi
from raftify_ffi import Slogger, kit
from raftify_ffi._ffi import logs
from raftify_ffi.cli import _render
from raftify_ffi.cli._app import execute
from raftify_ffi.testing import RaftClusters

TEXT = "a\x1b[2J\x9b\x7f\u202e\rb\nERROR forged"
ESCAPED = r"a\x1b[2J\x9b\x7f\u202e\rb\nERROR forged"


def assert_escaped(output: str) -> None:
    assert output.replace("\n", "").isprintable(), ascii(output)
    assert "\nERROR forged" not in output


async def test_commands_escape_names_and_values(
    raft_cluster: RaftClusters, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = await raft_cluster(kit.SharedState, nodes=1)
    addr = cluster.addrs[1]

    async def output(*words: str) -> str:
        await asyncio.to_thread(execute, words)
        return "".join(capsys.readouterr())

    async with kit.on(cluster[1].raft) as shared, shared.lock(TEXT, ttl="1h"):
        await shared.queue(TEXT).put(1)
        await shared.dict("theme").set("key", TEXT)
        for words in (
            ("locks", "-o", "table", addr),
            ("queue", "show", "-o", "table", addr),
            ("delete", addr, "theme", TEXT),
            ("get", addr, "theme", TEXT),
            ("check", TEXT),
        ):
            shown = await output(*words)
            assert ESCAPED in shown
            assert_escaped(shown)
    assert_escaped(await output("--debug", "check", TEXT))
    as_json = await output("get", addr, "theme", "key")
    assert_escaped(as_json)
    assert json.loads(as_json) == TEXT
    assert await output("get", "--raw", addr, "theme", "key") == f"{TEXT}\n"
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert await output("get", "--raw", addr, "theme", "key") == ESCAPED.replace(r"\n", "\n") + "\n"


def test_titles_columns_and_styled_text_are_escaped_and_never_markup(capsys: pytest.CaptureFixture[str]) -> None:
    console = _render.console()
    console.print(_render.table(f"[/b] :smile: {TEXT}", [TEXT, "b" * 30], [["größe 👩‍💻", None]]))
    console.print(Text("c\x1b[2J", style="bold"), "[/b]")
    _render.paragraph(TEXT)
    shown = capsys.readouterr().out
    assert shown.count(ESCAPED) == 3
    assert all(part in shown for part in ("[/b] :smile:", "größe 👩‍💻", r"c\x1b[2J"))


async def test_a_failed_job_is_logged_with_its_message_and_traceback_escaped(
    raft_cluster: RaftClusters, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = await raft_cluster(kit.SharedState, nodes=1)
    stop = asyncio.Event()

    async def fail(value: Any) -> None:
        stop.set()
        raise ValueError(value) from OSError(value)

    async with kit.on(cluster[1].raft) as shared:
        await shared.queue(TEXT).put(TEXT)
        await shared.queue(TEXT).work(fail, until=stop)
    assert_escaped(caplog.text)
    assert {f"OSError: {ESCAPED}", f"ValueError: {ESCAPED}"} <= {*caplog.text.splitlines()}
    assert ", in fail\n" in caplog.text


def random_error(rng: random.Random, text: str, depth: int = 0) -> BaseException:
    """Returns a tree of exceptions that has the text in every place that takes one."""
    error: BaseException = rng.choice([ValueError(text), OSError(2, text, text), SyntaxError(text, (text, 1, 1, text))])
    if depth < 3 and rng.random() < 0.4:
        error = ExceptionGroup(text, [random_error(rng, text, depth + 1) for _ in range(2)])
    error.__notes__ = rng.choice([[], [text], ["a note", text], text])
    try:
        exec(compile("raise error", text, "exec"), {"error": error})
    except Exception:
        if depth < 3 and rng.random() < 0.6:
            setattr(error, rng.choice(["__cause__", "__context__"]), random_error(rng, text, depth + 1))
    return error


@pytest.mark.parametrize("text", [TEXT, "ERROR forged", " \nERROR forged", "\n\nERROR forged", "a\u2028ERROR forged"])
def test_no_text_in_an_exception_begins_a_line_of_its_traceback(caplog: pytest.LogCaptureFixture, text: str) -> None:
    for seed in range(50):
        logs.raft_log.handle(record_of("raftify.raft", random_error(random.Random(seed), text)))

    assert_escaped(caplog.text)
    assert "ERROR forged" in caplog.text
    assert not [line for line in caplog.text.splitlines() if line.lstrip(" |").startswith("ERROR forged")]


def record_of(logger: str, error: BaseException) -> logging.LogRecord:
    """Returns a record as the package would log it."""
    return logging.LogRecord(logger, logging.ERROR, logs.__file__, 1, "%s", (error,), (type(error), error, None))


def test_the_loggers_of_the_integrations_escape_too(caplog: pytest.LogCaptureFixture) -> None:
    package = Path(raftify_ffi.__file__).parent
    plain = [file.name for file in package.glob("contrib/**/*.py") if "= logging.getLogger" in file.read_text()]
    assert plain == []

    logs.package_logger("raftify.celery").handle(record_of("raftify.celery", ValueError(TEXT)))
    assert_escaped(caplog.text)
    assert caplog.text.count(ESCAPED) == 2


def test_a_logger_of_the_application_escapes_only_the_records_of_the_node(caplog: pytest.LogCaptureFixture) -> None:
    class Plain(list[str]):
        info = list.append

    record = json.dumps({"target": "storage", "level": "info", "message": TEXT}).encode()
    plain, own = Plain(), logging.getLogger("test_escaping")
    with caplog.at_level(logging.INFO):
        for logger in (None, own, plain):
            logs.hand_over(record, logs.loggers_of(logger))
        own.info("two\nlines")
        Slogger(own).info("two\nmore")
    assert [*plain, *caplog.messages] == [ESCAPED, ESCAPED, ESCAPED, "two\nlines", "two\nmore"]


def test_every_record_of_the_package_can_be_formatted_with_node_id_and_term() -> None:
    record = logging.LogRecord("raftify.raft", logging.WARNING, logs.__file__, 1, "text", (), None)
    assert logs.raft_log.filter(record)
    assert logging.Formatter("%(node_id)s %(term)s %(message)s").format(record) == "None None text"
