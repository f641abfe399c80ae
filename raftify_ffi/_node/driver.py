"""Chooses what a node uses for its kind of store.

The rest of `_node/` never asks what kind of store it has. The choices for a `Replicated` class are in `classes/`,
and a datastore adds more in `datastore/`.
"""

from collections.abc import Callable, Mapping
from typing import Any, NoReturn

from .._apply.byte_store import ByteStore, inspect_store
from .._calls.routes import Routes
from .._capacity.plan import NodePlan
from .._classes.definition.class_rules import ClassKind, rules_of
from .._classes.definition.replicated import Replicated
from .._errors import InvalidArgument
from .._model.config import Config
from .._model.reentrancy import refuse_inside_store
from .._model.store_interface import Store
from .._model.store_kind import SQL_STORE
from .._model.wrong_cluster import SQL_CLUSTER
from .byte_services import ByteServices
from .node_caller import NodeCaller
from .services import NodeAccess, StoreServices
lazy from .classes.class_driver import ClassDriver
lazy from .datastore.datastore_driver import DatastoreDriver


def driver_for(original: object, check_unused: Callable[[object], None]) -> StoreDriver:
    """Raises `InvalidConfig` if the application's store is unusable. `check_unused` raises if a node is running with it.

    A node loads only its own driver.
    """
    if not isinstance(original, Replicated):
        return StoreDriver(original, inspect_store(original))

    check_unused(original)  # a class's machine takes over its object as soon as it is created
    if rules_of(type(original)).kind is ClassKind.DATASTORE:
        return DatastoreDriver(original)
    return ClassDriver(original)


class StoreDriver:
    """Creates the parts of a node that depend on its store. This class serves byte-level stores and SQL.

    Only `Raft` keeps it, because it refers to the application's state, which a closed node must release.
    """

    def __init__(self, original: object, store: Store) -> None:
        self._original = original
        #: The store as the node calls it.
        self.store = store

    @property
    def is_sql(self) -> bool:
        """Whether the store is an `SqliteStore`. Checking its name avoids importing the SQL layer."""
        return any(kind.__name__ == SQL_STORE for kind in type(self._original).__mro__)

    def check_start(self) -> None:
        """Raises `InvalidConfig` if the store has become unusable since the node was built."""

    def plan(self, node_id: int, peers: Mapping[int, str], config: Config) -> NodePlan:
        return NodePlan.of_node(node_id, peers, self.store.kind == SQL_STORE, config.disk_reserve)

    def new_caller(self, node_id: int, config: Config) -> NodeCaller:
        """Returns the caller, which lasts as long as the `Raft`."""
        name = type(self._original).__name__
        text = (
            "call() requires a store that derives from Replicated, but this node's store is a "
            f"{name}; use propose() and read()"
        )
        return _PlainCaller(node_id, config, self._original, self.store, SQL_CLUSTER if self.is_sql else text)

    def new_services(self, access: NodeAccess) -> StoreServices:
        """Returns the services for one run of the node."""
        if isinstance(self.store, ByteStore):
            return ByteServices(access, self.store)
        return StoreServices(access, self.store)


class _PlainCaller(NodeCaller):
    """Rejects typed calls."""

    def __init__(self, node_id: int, config: Config, store: Any, node_store: Store, rejection: str) -> None:
        super().__init__(node_id, config, store, node_store, Routes())
        self._rejection = rejection

    async def _query(self, *_: object) -> NoReturn:
        refuse_inside_store("call()")
        raise InvalidArgument(self._rejection)

    async def _first_route(self, *_: object) -> NoReturn:
        raise InvalidArgument(self._rejection)

    def _route_after_invalid_arguments(self, *_: object) -> NoReturn:
        raise InvalidArgument(self._rejection)

    async def _route_after_refusal(self, *_: object) -> NoReturn:
        raise InvalidArgument(self._rejection)
