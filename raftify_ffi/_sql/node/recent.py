"""A bounded record of transactions or clients."""

from collections import OrderedDict


class Recent[K, V](OrderedDict[K, V]):
    """A mapping whose `put` drops the oldest key once it is full."""

    def __init__(self, capacity: int) -> None:
        super().__init__()
        self._capacity = capacity

    def put(self, key: K, value: V) -> None:
        self[key] = value
        if len(self) > self._capacity:
            self.popitem(last=False)
