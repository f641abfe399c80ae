"""The warning about a node's certificate that has expired, or is about to."""

from __future__ import annotations

from typing import Final

_DAY_S: Final = 86_400
#: The warning period for a node of an older release, which does not report when renewal is due.
_DEFAULT_WARNING_S: Final = 30 * _DAY_S


def certificate_warning(node_id: int, expires: float, renewal_due: float | None, now: float) -> str:
    """Returns the warning, or an empty string if there is enough time left. All times are Unix times."""
    if now < (expires - _DEFAULT_WARNING_S if renewal_due is None else renewal_due):
        return ""
    left = expires - now
    if left <= 0:
        when = "has expired"
    elif left <= 3600:
        when = "expires within an hour"
    else:
        when = f"expires in {left // _DAY_S:.0f} days" if left >= 2 * _DAY_S else "expires within 2 days"
    return f"the certificate of node {node_id} {when}; replace its files, which needs no restart"
