"""What a node uses for a datastore."""

from ..._datastore.machine import DatastoreMachine
from ..classes.class_driver import ClassDriver
from ..services import NodeAccess
from .datastore_services import DatastoreServices


class DatastoreDriver(ClassDriver):
    store: DatastoreMachine

    def new_services(self, access: NodeAccess) -> DatastoreServices:
        return DatastoreServices(access, self.store)
