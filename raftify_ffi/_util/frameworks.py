"""Explains that the framework of an adapter is missing, or has an unsupported version."""

import contextlib
import importlib
import inspect
import logging
import re
from collections.abc import Callable, Iterator
from functools import cache, wraps
from typing import Any, Final

from .extras import install_command

#: The name of each framework, its oldest supported version, and the first version that is too new. The key is its module
#: and our extra for it. pyproject.toml has the same versions.
SUPPORTED: Final = {
    "apscheduler": ("APScheduler", "3.11", "4"),
    "celery": ("Celery", "5.6", ""),
    "django": ("Django", "5.2", ""),
    "limits": ("limits", "5.4", ""),
    "sqlalchemy": ("SQLAlchemy", "2.0.30", ""),
}


def _numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)]


def _installed_version(module: str) -> str:
    if version := getattr(importlib.import_module(module), "__version__", ""):
        return str(version)
    from importlib import metadata  # it is slow to import

    return metadata.version(module)


def _advice(module: str) -> str:
    return f"`{install_command(module)}`"


def version_problem(module: str) -> str:
    """Returns why the installed version of a framework is not supported, or an empty string."""
    (name, oldest, too_new), installed = SUPPORTED[module], _installed_version(module)
    if _numbers(oldest) <= _numbers(installed) and not (too_new and _numbers(too_new) <= _numbers(installed)):
        return ""
    versions = f"{oldest} or later" + (f", before version {too_new}" if too_new else "")
    return (
        f"raftify_ffi requires {name} {versions}, but {name} {installed} is installed; install a supported version with "
        f"{_advice(module)}"
    )


@cache
def _warn_once(problem: str) -> None:
    logging.getLogger("raftify").warning("%s", problem)


@contextlib.contextmanager
def requiring(module: str) -> Iterator[None]:
    """Wraps an adapter's imports. An unsupported version raises if they fail. Otherwise it may work, and logs a warning."""
    try:
        problem = version_problem(module)
    except ModuleNotFoundError as error:
        if error.name != module:
            raise
        message = f"this adapter of raftify_ffi requires {SUPPORTED[module][0]}; install it with {_advice(module)}"
        raise ModuleNotFoundError(message, name=module) from error
    try:
        yield
    except (ImportError, AttributeError) as error:
        if problem:
            raise ImportError(problem, name=module) from error
        raise
    if problem:
        _warn_once(problem)


def warn_of_changed_framework(what: str, loss: str) -> None:
    _warn_once(
        f"raftify_ffi does not support this version of {what}, so {loss}; upgrade raftify_ffi, or go back to the "
        "previous version of that package"
    )


def patch(owner: Any, name: str, wrapper: Callable[..., Any], loss: str) -> None:
    """Makes a framework's function call `wrapper(original, …)`. If it no longer has the wrapper's parameters, this logs
    what you lose instead."""
    original = getattr(owner, name, None)
    wanted = inspect.getfullargspec(wrapper).args[1:]
    found = inspect.getfullargspec(inspect.unwrap(original)) if callable(original) else None
    if original is None or found is None or (found.args[: len(wanted)] != wanted and not found.varargs):
        return warn_of_changed_framework(f"{getattr(owner, '__module__', owner.__name__)} ({name} has changed)", loss)
    setattr(owner, name, wraps(original)(lambda *arguments, **named: wrapper(original, *arguments, **named)))
