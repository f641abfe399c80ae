"""Expands `~` in paths that no shell has seen: those in Python code, TOML files and `--option=~/path`."""

from __future__ import annotations

import os
import re
from typing import Final

from .._errors import InvalidConfig
from .._ffi.logs import raft_log

#: A first component that was meant to be expanded: `~user/`, `$HOME/` or `${HOME}/`.
_UNEXPANDED_PREFIX: Final = re.compile(r"(~[^/]*|\$[A-Za-z_{][^/]*)/")


def expand_path(setting: str, path: str | os.PathLike[str], *, holding: str | None = None) -> str:
    """Returns the path with a leading `~` or `~user` replaced by the home directory.

    Data may already be stored in a directory that is literally named `~`. If the literal path exists (with the
    entry `holding` in it, if one is given), it is returned unchanged, so that a node never starts without its data.

    Raises `InvalidConfig`, naming `setting`, if the path starts with an unknown user or an environment variable.
    """
    given = os.fsdecode(path)
    expanded = os.path.expanduser(given)
    unexpanded = _UNEXPANDED_PREFIX.match(expanded)
    if expanded == given and not unexpanded:
        return given
    literal = given if holding is None else os.path.join(given, holding)
    if os.path.exists(literal):
        if not unexpanded:
            raft_log.warning(
                "%s: using the existing %s, not %s; to use the home directory, stop the process and move it there",
                setting,
                os.path.abspath(literal),
                os.path.expanduser(literal),
                extra={"node_id": None, "term": None},
            )
        return given
    if unexpanded:
        reason = "has no known home directory" if given.startswith("~") else "is not expanded"
        raise InvalidConfig(
            f"{setting}: {unexpanded[1]} in {given!r} {reason}; use an absolute path", field=setting, value=path
        )
    return expanded
