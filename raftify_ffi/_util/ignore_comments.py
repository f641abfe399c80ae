"""Recognises the comments `# raftify: ignore[name]`, which turn off a warning."""

import re
from collections.abc import Iterable
from typing import Final

IGNORE_COMMENT: Final = re.compile(r"#\s*raftify:\s*ignore(?:\[(?P<names>[^\]]*)\])?")


def has_ignore_comment(name: str, lines: Iterable[str]) -> bool:
    """A comment without names turns off every warning."""
    comments = [comment for line in lines for comment in IGNORE_COMMENT.finditer(line)]
    return any(one["names"] is None or name in re.findall(r"\w+", one["names"]) for one in comments)
