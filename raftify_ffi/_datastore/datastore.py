"""`Datastore`, the base class. Clients load this, so it imports no machine."""

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Any, ClassVar

from .._classes.definition.replicated import Replicated, layout_of, set_declared
from .._classes.definition.transactions import Transactions
from .._context.moment import RESERVED_ATTRIBUTE, RUNNING, MomentAlone, in_format
from .._errors import InvalidArgument
from .._formats import DATASTORE_FORMAT, NEWEST_FORMAT
from .releases.retired import checked_entries
from .rules import DatastoreRules
lazy from .commands.transactions import datastore_transactions


def read_only_error(where: str) -> InvalidArgument:
    return InvalidArgument(
        f"{where} can only be changed by a command, because anything else would change it on this node only; move the "
        "change to a method with @command, and call that with `await raft.call(…)`"
    )


def _check_writable(state: Any, name: str) -> None:
    moment = state.__dict__[RESERVED_ATTRIBUTE]
    if moment is not RUNNING.moment and type(moment) is not MomentAlone:
        raise read_only_error(f"{type(state).__name__}.{name}")


class Datastore(Replicated, atomic=True):
    """The base class for replicated data whose commands are ordinary Python.

    Only the leader runs a command, and the log has its changed rows and its result. So a command may read the clock,
    create random ids and call any library. It takes effect once, but may run more than once, for example after a
    failover. Keep side effects, such as sending mail, outside of it.

    Fields are tables, which start empty, or immutable values. Each command is a transaction: a row that it changes in
    place is stored, and an exception rejects the call and changes nothing. Only a command can write.

    To deploy changed code, a new table, or a new field with a constant default, restart the nodes. A rename also
    needs `StoredAs`. The `class` statement takes the keywords `name=`, `version=`, `before=` and `activate=` of
    `Replicated`, and one of its own:

    - `retired=["old_table", "User.nick"]`: the tables and fields that you have removed, and whose values you give up.
      Without it, a release that removes one and adds another does not start, because that may be a rename.

    Example:
        ```python
        class Desk(Datastore):
            users: Table[str, User]
            signups: int = 0

            @command
            def sign_up(self, email: str) -> User:
                user = User(id=secrets.token_hex(8), joined=datetime.now(timezone.utc), email=email)
                self.users[user.id] = user
                self.signups += 1
                return user
        ```
    """

    __raftify_rules__ = DatastoreRules()
    #: The entries of `retired=`, with and without the inherited ones.
    __raftify_retired__: ClassVar[frozenset[str]] = frozenset()
    __raftify_own_retired__: ClassVar[frozenset[str]]

    def __init_subclass__(cls, *, retired: Collection[str] = (), **keywords: Any) -> None:
        cls.__raftify_own_retired__ = checked_entries(cls.__name__, retired)
        inherited = [getattr(base, "__raftify_retired__", ()) for base in cls.__bases__]
        cls.__raftify_retired__ = cls.__raftify_own_retired__.union(*inherited)

        if keywords.get("atomic"):  # a converted class may have kept `atomic=Since(2)`
            keywords["atomic"] = True
        super().__init_subclass__(**keywords)

    def __raftify_call__(self, function: Callable[..., Any], arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
        """A direct call behaves the same on every thread. Only within a logged command does it have that one's format."""
        format = RUNNING.format if RUNNING.format >= DATASTORE_FORMAT else NEWEST_FORMAT
        return in_format(format, super().__raftify_call__, function, arguments, named)

    def __raftify_transactions__(self) -> Transactions:
        return datastore_transactions(type(self).__name__, layout_of(type(self)))

    if not TYPE_CHECKING:  # hidden because type checkers would accept any arguments and attributes

        def __new__(cls, *arguments, **named):
            self = super().__new__(cls)
            for layout in cls.__raftify__.layouts[:1]:
                self.__dict__.update({name: table.new() for name, table in layout.tables.items()})
                self.__dict__.update({name: part.cls() for name, part in layout.parts.items()})
            return self

        def __setattr__(self, name, value):
            _check_writable(self, name)
            if name not in layout_of(type(self)).outboxes:
                set_declared(self, name, value)
            elif RUNNING.moment is not None:  # otherwise the constructor of a dataclass is assigning every default
                raise AttributeError(
                    f"{type(self).__name__}.{name} is an Outbox, so it cannot be assigned; add a job with "
                    f"`self.{name}.put(…)`, or remove jobs through the kit's queue"
                )

        def __delattr__(self, name):
            _check_writable(self, name)
            super().__delattr__(name)
