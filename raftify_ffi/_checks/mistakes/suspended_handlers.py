"""Finds an `on_alarm` that is async or a generator. Calling it only creates an object, so its body never runs."""

import inspect
from collections.abc import Callable
from contextlib import suppress

from ..._classes.definition.interface import Interface
from ..._classes.host.findings import Check, Finding
from ..._classes.timed import Timed
from .silencing import are_lines_silenced


def find_suspended_handlers(interface: Interface) -> list[Finding]:
    findings = []
    for _, cls, _ in interface.owners():
        with suppress(Exception):  # a handler may be any object
            if issubclass(cls, Timed) and (finding := _check(cls.on_alarm)) is not None:
                findings.append(finding)
    return findings


def _check(handler: Callable[..., object]) -> Finding | None:
    # A decorator can run a generator to its end, but it cannot await a coroutine.
    wrapped = inspect.unwrap(handler, stop=_is_async)
    if _is_async(wrapped):
        return _finding(wrapped, "async", "Remove `async`, and do any I/O outside the class")
    if inspect.isgeneratorfunction(handler):
        return _finding(handler, "a generator", "Remove `yield`")
    return None


def _is_async(function: object) -> bool:
    return inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)


def _finding(function: Callable[..., object], mistake: str, remedy: str) -> Finding | None:
    file, line = function.__code__.co_filename, function.__code__.co_firstlineno
    if are_lines_silenced(Check.HANDLER, file, line, line):
        return None

    problem = f"{file}:{line}: {function.__qualname__} is {mistake}, so it never runs, and each alarm is lost"
    advice = f"{remedy}. If the cluster has data to keep, deploy that edit as a new version of the class"
    return Finding(Check.HANDLER, f"{file}:{line}", problem, advice, "that line")
