"""The length limits for new names and keys. Commands check them from library format 2 on, and only for names and keys
that the state does not have yet."""

from typing import Final

from ... import Refused, Replicated
from ..._formats import LENGTH_LIMIT_FORMAT

MAX_NAME_CHARS: Final = 1024
MAX_KEY_CHARS: Final = 16_384
#: Each alarm holds a copy of a name. This limits the copies that one command makes of an existing, longer name.
_MAX_COPIED_CHARS: Final = 1 << 22
_QUOTED_CHARS: Final = 40


def _has_limits(part: Replicated) -> bool:
    return part.raft._format >= LENGTH_LIMIT_FORMAT


def check_length(part: Replicated, what: str, text: str | bytes, limit: int = MAX_NAME_CHARS) -> None:
    """Raises `Refused` if a new name or key is too long."""
    if len(text) > limit and _has_limits(part):
        unit = "characters" if isinstance(text, str) else "bytes"
        raise Refused(
            f"the {what} {text[:_QUOTED_CHARS]!r}… has {len(text):,} {unit}, but the limit is {limit:,}; shorten it, "
            "or use a hash of it",
            code="too_long",
            data={"limit": limit},
        )


def check_name(part: Replicated, what: str, name: str, *, exists: bool, copies: int = 0) -> None:
    """Raises `Refused` if a name above the limit is new, or if a command would store too many copies of it."""
    if not exists:
        check_length(part, what, name)
    elif copies > (most := max(1, _MAX_COPIED_CHARS // len(name))) and _has_limits(part):
        raise Refused(
            f"the {what} {name[:_QUOTED_CHARS]!r}… has {len(name):,} characters, so one call can add at most {most:,} "
            "entries with a timeout to it; split the call, or move the data to a shorter name",
            code="too_long",
            data={"limit": MAX_NAME_CHARS},
        )
