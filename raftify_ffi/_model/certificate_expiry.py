"""The warning about a node's certificate that has expired, or is about to."""

from __future__ import annotations

from typing import Final

_DAY_S: Final = 86_400
_WARNING_DAYS: Final = 30


def certificate_warning(node_id: int, expires: float, now: float) -> str:
    """Returns the warning, or an empty string if there is enough time left. Both times are Unix times."""
    if expires - now >= _WARNING_DAYS * _DAY_S:
        return ""
    days = int((expires - now) // _DAY_S)
    when = "has expired" if expires <= now else f"expires in {days} days" if days > 1 else "expires within 2 days"
    return f"the certificate of node {node_id} {when}; replace its files, which needs no restart"
