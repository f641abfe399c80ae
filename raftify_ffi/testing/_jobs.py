"""`jobs_of`: the jobs that a datastore has put without a node."""

from .._context.moment import MomentAlone
from .._errors import InvalidArgument
lazy from .._datastore.datastore import Datastore
lazy from ..kit._queues.outbox import Outbox, PutJob


def jobs_of[V](store: Datastore, outbox: Outbox[V]) -> list[PutJob[V]]:
    """Returns the jobs that the commands of an object without a node have put, oldest first.

    Each has its `value`, and the options of `put` as attributes.

    Example:
        ```python
        shop = Shop()
        shop.greet("ann@example.com")
        assert [job.value for job in jobs_of(shop, Shop.mails)] == [Mail("ann@example.com")]
        ```
    """
    if not isinstance(outbox, Outbox):
        raise InvalidArgument(
            f"jobs_of(…, {outbox!r}): expected an Outbox of the class, as in jobs_of(shop, Shop.mails)"
        )
    if type(store.raft) is not MomentAlone:
        raise InvalidArgument(
            f"jobs_of(): this {type(store).__name__} belongs to a node, whose jobs are in the kit; use "
            f"`await kit.on(raft).queue({outbox._queue!r}).jobs()`"
        )
    return outbox._shown(store.raft._jobs)
