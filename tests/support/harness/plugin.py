"""A pytest plugin that fails a test if one of its processes prints a traceback or exits unexpectedly.

It adds the nodes' statuses and the processes' output to every failure, and gives clients the profile's deadline.
"""

import re
from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass
from weakref import WeakKeyDictionary

import pytest

from support.polling import TIMEOUT
from support.running import processes
from support.running.processes import Process

from . import reports

_REPORTED_LINES = 100
_TRACEBACK = re.compile(r"Traceback \(most recent call last\)|Fatal Python error|thread '.*panicked at")
_CHAINED = ("During handling of the above exception", "The above exception was the direct cause")


@dataclass
class _Checked:
    """What was checked already, so that a process that tests share fails only one of them."""

    lines: int = 0
    exit: bool = False


_checked: WeakKeyDictionary[Process, _Checked] = WeakKeyDictionary()


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "prints_traceback(*parts): processes may print tracebacks with one of these")
    config.addinivalue_line("markers", "default_client_timeout: clients keep the product's default deadline")


@pytest.fixture(autouse=True)
def _clients_have_a_long_deadline(request: pytest.FixtureRequest) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patches:
        if not request.node.get_closest_marker("default_client_timeout"):
            patches.setattr("raftify_ffi._client.client_caller._DEFAULT_TIMEOUT_S", TIMEOUT)
        yield


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    expected = [part for mark in item.iter_markers("prints_traceback") for part in mark.args]
    problems = "\n\n".join(_all_new_problems(expected))
    if problems and report.failed:
        report.sections.append(("Failed processes", problems))
    elif problems:
        report.outcome = "failed"
        report.longrepr = problems

    if report.failed:
        # For a failed teardown, pytest prints only the sections that have the phase in their title.
        report.sections += [(f"{title} ({report.when})", text) for title, text in _statuses_and_logs()]
    if report.when == "teardown":
        processes.started[:] = [process for process in processes.started if not process.is_closed]
        reports.closed_clusters.clear()
    return report


def _all_new_problems(expected: Sequence[str]) -> Iterator[str]:
    for process in processes.started:
        yield from _new_problems(process, expected)
    while processes.completed:
        result = processes.completed.pop(0)
        name = " ".join(map(str, result.args))[:200]
        yield from _unexpected_tracebacks(name, result.stderr.splitlines(), expected)


def _new_problems(process: Process, expected: Sequence[str]) -> Iterator[str]:
    checked = _checked.setdefault(process, _Checked())
    if not checked.exit and (code := process.unexpected_exit) is not None:
        checked.exit = True
        yield f"{process.name} exited unexpectedly with code {code}"

    lines = process.output
    yield from _unexpected_tracebacks(process.name, lines[checked.lines :], expected)
    checked.lines = len(lines)


def _unexpected_tracebacks(name: str, lines: Sequence[str], expected: Sequence[str]) -> Iterator[str]:
    for traceback in tracebacks(lines):
        if not any(part in traceback for part in expected):
            yield f"{name} printed an unexpected traceback:\n{traceback}"


def tracebacks(lines: Sequence[str]) -> Iterator[str]:
    """Yields each traceback with the log line before it. A chain of exceptions counts as one."""
    end = 0
    for first, line in enumerate(lines):
        if first >= end and _TRACEBACK.search(line):
            start = max(first - 1, end)
            end = _end_of_traceback(lines, first)
            yield "\n".join(lines[start:end])


def _end_of_traceback(lines: Sequence[str], first: int) -> int:
    last = first + 1
    while last < len(lines) and lines[last].startswith(" "):
        last += 1
    # The exception is on line `last`. A chain continues with a sentence between two blank lines.
    if last + 4 < len(lines) and lines[last + 2].startswith(_CHAINED):
        return _end_of_traceback(lines, last + 4)
    return last + 1


def _statuses_and_logs() -> Iterator[tuple[str, str]]:
    for description in [*reports.closed_clusters, *(cluster.describe() for cluster in reports.open_clusters)]:
        yield "Status of the nodes", description
    for process in processes.started:
        yield f"Last output of {process.name}", "\n".join(line[:1000] for line in process.output[-_REPORTED_LINES:])
