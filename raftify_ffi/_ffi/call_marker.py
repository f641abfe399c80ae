"""`CallMarker`: tells the library which of the application's commands is running in the prepare step (S27)."""

import struct
from typing import Any, Final

from .library import ffi, lib

#: The request, the command's position in it, and its name.
_LAYOUT: Final = struct.Struct("<QI116s")
_pack_into: Final = _LAYOUT.pack_into


class CallMarker:
    """Memory that the library's own thread reads, even while a command holds the GIL. It may outlive its node."""

    __slots__ = ("_memory", "request")

    def __init__(self, raw: Any) -> None:
        self._memory = ffi.buffer(ffi.gc(raw, lib.raftify_call_marker_free), lib.RAFTIFY_CALL_MARKER_SIZE)
        #: The number of the request that is being served.
        self.request = 0

    def begin_call(self, position: int, name: str) -> None:
        _pack_into(self._memory, 0, self.request, position, name.encode())
