"""The sliding and the moving window: two rate limit algorithms that keep their state in the keys of a dict."""

from itertools import takewhile
from typing import Final

from msgspec import msgpack

from .._common.steps import max_step_chars
from .._common.values import number_in
from .items import Items, incremented

#: The most hits that one command deletes. The others expire.
_MAX_DISPLACED_HITS: Final = 1000


def exceeds_sliding_window(
    items: Items, name: str, key: str, amount: int, limit: int, previous: str, weight: float
) -> bool:
    """Returns whether the count in `key`, `amount` and a share of the count in `previous` together exceed `limit`."""
    carried_over = int(weight * incremented(name, previous, items.get(name, previous), 0))
    return carried_over + incremented(name, key, items.get(name, key), amount) > limit


def moving_window_hit(
    items: Items, name: str, key: str, amount: int, limit: int, seconds: float, now: float
) -> tuple[list[str], dict[str, bytes]] | None:
    """Returns the keys that a hit deletes and the values that it sets, or None if the hit would exceed `limit`.

    The key followed by a tab holds the running total. Each hit has a key that adds the total before it, in 20 digits,
    and holds its time. A new hit displaces the oldest ones, which must have left the window. They are deleted, so the
    cost does not depend on the limit.
    """
    prefix, since = f"{key}\t", now - seconds
    total = incremented(name, prefix, items.get(name, prefix), amount)
    end = f"{prefix}{max(0, total - limit):020d}"
    displaced, chars_left = list[str](), max_step_chars(items)
    for hit, item in takewhile(lambda found: found[0] < end, items.scan(name, prefix, prefix)):
        if item and type(at := number_in(item.data)) is float and at > since:
            return None
        if len(displaced) < _MAX_DISPLACED_HITS and chars_left > 0:
            displaced.append(hit)
            chars_left -= len(hit)
    if amount > limit:
        return None
    return displaced, {prefix: msgpack.encode(total), f"{prefix}{total - amount:020d}": msgpack.encode(now)}
