"""Interprets paths that no shell has seen: those in Python code, TOML files, files of variables and `--option=~/path`."""

import contextlib
import os
import re
from pathlib import Path
from typing import Final

from .._errors import InvalidConfig
from .._ffi.logs import raft_log
from .._util.key_text import key_text_reason

#: A first component that was meant to be expanded: `~user/`, `$HOME/` or `${HOME}/`.
_UNEXPANDED_PREFIX: Final = re.compile(r"(~[^/]*|\$[A-Za-z_{][^/]*)/")
_QUOTES: Final = ('""', "''", "\u201c\u201d", "\u2018\u2019")


def unquoted(value: str) -> str:
    """Returns a value without the whitespace and quotes around it. `docker run --env-file` keeps quotes, and a shell
    keeps the CR of a file with CRLF line endings."""
    value = value.strip()
    is_quoted = len(value) > 1 and value[0] + value[-1] in _QUOTES and value[-1] not in value[1:-1]
    return value[1:-1].strip() if is_quoted else value


def check_not_key_text(setting: str, value: str) -> None:
    """Raises `InvalidConfig` if a path or a name is a key, a secret or a token, which errors and logs would repeat."""
    if reason := key_text_reason(value):
        raise InvalidConfig(f"{setting}: {reason}", field=setting)


def expand_path(setting: str, path: str | os.PathLike[str], *, holding: str | None = None) -> str:
    """Returns the path without whitespace and quotes around it, and with a leading `~` or `~user` replaced by the home
    directory.

    Data may already be stored in a directory that is literally named `~`, or whose name ends with a CR. If the literal
    path exists (with the entry `holding` in it, if one is given), it is returned unchanged, so that a node never starts
    without its data.

    Raises `InvalidConfig`, naming `setting`, if the path is the text of a key, starts with an unknown user or an
    environment variable, or is built from a value that had quotes or a CR.
    """
    given = os.fsdecode(path)
    check_not_key_text(setting, given)
    expanded = os.path.expanduser(unquoted(given))
    problem = _problem(given, expanded)
    if expanded == given and not problem:
        return given
    literal, meant = (one if holding is None else os.path.join(one, holding) for one in (given, expanded))
    if os.path.exists(literal):
        if not problem:
            raft_log.warning(
                "%s: using the existing %s, not %s; to use that path, stop the process and move it there",
                setting,
                os.path.abspath(literal),
                meant,
            )
        return given
    if problem:
        raise InvalidConfig(f"{setting}: {problem}", field=setting, value=path)
    return expanded


def resolved(directory: str | os.PathLike[str]) -> Path:
    """Returns a directory's real path, which neither `os.chdir` nor a swapped symlink can move.

    As in the engine, the path stays as it is if the process may not search the directories above it, or if their names
    are not UTF-8.
    """
    try:
        real = os.path.realpath(directory)
        with contextlib.suppress(FileNotFoundError):
            os.stat(real.encode())
    except OSError, ValueError:
        return Path(directory)
    return Path(real)


def _problem(given: str, expanded: str) -> str:
    """Returns why a path cannot be what its author meant, or an empty string."""
    if unexpanded := _UNEXPANDED_PREFIX.match(expanded):
        reason = "has no known home directory" if expanded.startswith("~") else "is not expanded"
        return f"{unexpanded[1]} in {given!r} {reason}; use an absolute path"
    if os.path.isdir(os.path.dirname(expanded)) and "\r" not in os.path.basename(expanded):
        return ""  # such as the database of a node that already has its data there
    if "\r" in expanded:
        return f"{given!r} contains a carriage return (CR); save the file that sets it with LF line endings"
    if expanded.startswith('"'):
        return f"{given!r} starts with a quote; remove the quotes"
    return f"{given!r} is blank; give a path" if given and not expanded else ""
