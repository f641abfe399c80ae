"""`NativeDigest`: a store's reply to a DIGEST request, as the library takes it."""

from collections.abc import Sequence
from typing import Any

from .library import ffi


class NativeDigest:
    """A `raftify_digest`, and the buffers that it points to. Creating it raises if a value has the wrong type."""

    def __init__(self, seconds: float) -> None:
        self.raw = ffi.new("raftify_digest *", {"seconds": seconds})
        self._buffers: list[Any] = []

    @classmethod
    def of_slice(
        cls, parts: Sequence[tuple[str, bytes, bytes]] | None, next_cursor: bytes, progress: float, seconds: float
    ) -> NativeDigest:
        """Takes the fields of a `StateDigest`."""
        digest = cls(seconds)
        rows = [
            (*digest._pin_text(label), *digest._pin(hash), *digest._pin(finer)) for label, hash, finer in parts or ()
        ]
        table = ffi.new("raftify_digest_part[]", rows)
        digest._buffers.append(table)

        digest.raw.parts = table
        digest.raw.count = len(rows)
        digest.raw.abstains = parts is None
        digest.raw.next, digest.raw.next_len = digest._pin(next_cursor)
        digest.raw.progress = progress
        return digest

    @classmethod
    def of_failure(cls, reason: str, seconds: float) -> NativeDigest:
        digest = cls(seconds)
        digest.raw.failure, digest.raw.failure_len = digest._pin_text(reason)
        return digest

    def scale_cost(self, factor: float) -> None:
        self.raw.seconds *= factor

    def _pin(self, data: bytes, c_type: str = "uint8_t[]") -> tuple[Any, int]:
        """Returns a pointer to `data` and its length. The pointer is valid as long as this object is."""
        if data == b"":
            return ffi.NULL, 0
        buffer = ffi.from_buffer(c_type, data)
        self._buffers.append(buffer)
        return buffer, len(buffer)

    def _pin_text(self, text: str) -> tuple[Any, int]:
        return self._pin(text.encode("utf-8", "backslashreplace"), "char[]")
