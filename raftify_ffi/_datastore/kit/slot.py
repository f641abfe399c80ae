"""`KitSlot`: the kit of one datastore's machine. A node that never needs the kit does not load it."""

import threading

from ..._classes.definition.interface import Interface
from ..._machine.base import Machine
from ..._model.store_interface import WatchIndex
from ..._util.latch import Latch
from .interface import HostedKit, NewKit
from .routing import is_kit_query, own_query_prefix


class KitSlot:
    def __init__(self, datastore: Machine, interface: Interface, new_kit: NewKit) -> None:
        self._datastore = datastore
        self.new_kit = new_kit
        self._own_prefix = own_query_prefix(interface.name)
        self._lock = threading.Lock()
        self.loaded: HostedKit | None = None
        #: Lets the node start the kit's clocks.
        self.is_loaded: Latch[HostedKit] = Latch()

    @property
    def used(self) -> HostedKit | None:
        """The kit, if it is part of the replicated state."""
        return self.loaded if self.loaded is not None and self.loaded.is_used else None

    def load(self) -> HostedKit:
        """Any thread may call this."""
        with self._lock:
            if self.loaded is None:
                self.loaded = self.new_kit(self._datastore)
                self.is_loaded.set(self.loaded)
            return self.loaded

    def for_query(self, query: bytes) -> HostedKit | None:
        """Returns None if the query is the datastore's."""
        return None if query.startswith(self._own_prefix) or not is_kit_query(query) else self.load()


class BothWatches:
    """The `WatchIndex` of a datastore and its kit."""

    def __init__(self, own: WatchIndex, kit: KitSlot) -> None:
        self._own, self._kit = own, kit

    def add(self, token: int, data: bytes) -> None:
        kit = self._kit.for_query(data)
        (self._own if kit is None else kit.watched).add(token, data)

    def changed_by(self, commands: int) -> bytes | None:
        own = self._own.changed_by(commands)
        if self._kit.loaded is None:
            return own
        kits = self._kit.loaded.changed_watches()
        return None if own is None or kits is None else own + kits
