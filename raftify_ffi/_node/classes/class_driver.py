"""What a node uses for a `Replicated` class."""

from ..._classes.definition.replicated import Replicated
from ..._errors import InvalidConfig
from ..._machine.base import Machine
from ..._model.config import Config
from ..._new_machine import new_machine
from ..driver import StoreDriver
from ..services import NodeAccess
from .class_caller import ClassCaller
from .class_services import ClassServices


class ClassDriver(StoreDriver):
    store: Machine

    def __init__(self, original: Replicated) -> None:
        super().__init__(original, new_machine(original))

    def check_start(self) -> None:
        if not self.store.owns_original:
            kind = type(self._original).__name__
            text = f"store: this {kind} object was also passed to another node; create a new {kind}() for each node"
            raise InvalidConfig(text, field="store", value=self._original)

    def new_caller(self, node_id: int, config: Config) -> ClassCaller:
        return ClassCaller(node_id, config, self._original, self.store)

    def new_services(self, access: NodeAccess) -> ClassServices:
        return ClassServices(access, self.store)
