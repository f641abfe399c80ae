"""What a node uses for a datastore."""

from ..._replicated.datastore.machine import DatastoreMachine
from ..services import NodeAccess
from .class_driver import ClassDriver
from .datastore_services import DatastoreServices


class DatastoreDriver(ClassDriver):
    store: DatastoreMachine

    def new_services(self, access: NodeAccess) -> DatastoreServices:
        return DatastoreServices(access, self.store)
