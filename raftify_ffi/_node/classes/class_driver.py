"""What a node uses for a `Replicated` class."""

from __future__ import annotations

from ..._model.config import Config
from ..._replicated.api.classes import Replicated
from ..._replicated.api.nodes import DatastoreMachine, Machine, new_machine
from ..driver import StoreDriver
from ..services import NodeAccess
from .class_caller import ClassCaller
from .class_services import ClassServices
from .datastore_services import DatastoreServices


class ClassDriver(StoreDriver):
    store: Machine

    def __init__(self, original: Replicated) -> None:
        super().__init__(original, new_machine(original))

    def new_caller(self, node_id: int, config: Config) -> ClassCaller:
        return ClassCaller(node_id, config, self._original, self.store)

    def new_services(self, access: NodeAccess) -> ClassServices:
        if isinstance(self.store, DatastoreMachine):
            return DatastoreServices(access, self.store)
        return ClassServices(access, self.store)
