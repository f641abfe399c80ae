"""Encodes the pieces of a state, and decodes each one again to check that a restore would not change it."""

from typing import Any, Final, Literal

import msgspec

from ..._formats import EXACT_MODEL_FORMAT
from ..._util.blame import blame
from ..._values.codec.compare import attribute_difference, difference, loss
from ..._values.codec.exact_decoding import construct
from ..._values.codec.shapes import Shape
from ..._values.codec.value_codec import Codec, has_large_ints, types_in
from ..definition.interface import Interface
from ..definition.layout import Field

CORRECTION_ADVICE: Final = "; run a command that corrects the value"
_INVALID: Final = (AttributeError, TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError)


class ReadBack:
    """Verifies one state. The mode decides what happens to a value that would change:

    - `strict`: `encode` raises.
    - `lenient`: for class versions that an older release activated, whose snapshots must keep working. The
      change is noted in `changes`, and `encode` only raises where that release did.
    - `initial`: like `lenient`, for the initial state. All nodes decode it from the log, so lossless
      conversions to the declared type are harmless.
    """

    def __init__(
        self,
        interface: Interface,
        mode: Literal["strict", "lenient", "initial"],
        changes: dict[str, str],
        *,
        keeps_zones: bool = True,
        allows_later_values: bool = False,
        active_format: int = 1,
    ) -> None:
        self.interface = interface
        self.keeps_zones = keeps_zones
        #: Whether models get the marks of `_values/codec/exact_models.py`. A snapshot need not wait for a command in the
        #: cluster's format, because every member can read them once that is active.
        self.keeps_models = max(interface.format, active_format) >= EXACT_MODEL_FORMAT
        self._allows_later_values = allows_later_values
        self._mode = mode
        #: A description of the first tolerated change in each field.
        self._changes = changes

    @property
    def is_initial(self) -> bool:
        return self._mode == "initial"

    def encode(self, field: Field, shape: Shape, value: Any, check: bool) -> bytes:
        """Encodes a field or a piece of one, and verifies it if `check` is set. Raises a `TypeError` that names the field."""
        codec, models = shape.codec, shape.exact_models
        try:
            if not check:
                return self._encode_unchecked(shape, value)

            data = codec.encode_lossless(value)
            if data is not None:
                self._check_version(codec, data)
                return data

            is_marked = self.keeps_models and models.applies_to(value)
            if is_marked:
                data, restored = models.round_trip(value)
                self._check_version(codec, data)
            else:
                data, restored = self._round_trip(codec, value)
            changed = difference(value, restored)
            if not changed:
                return data
            if self.is_initial and models.applies_to(value) and not loss(value, restored):
                return data
            fails = self._mode == "strict" or is_marked or _every_release_rejects(value, codec.read(data))
            if not fails and self._mode == "initial":
                changed = loss(value, restored)
        except _INVALID as error:
            raise self._invalid(field, error) from None
        self._report(field, changed, fails)
        return data

    def _encode_unchecked(self, shape: Shape, value: Any) -> bytes:
        codec, models = shape.codec, shape.exact_models
        may_have_marks = self.keeps_models and models.is_needed and not codec.lossless.accepts(value)
        if may_have_marks and models.applies_to(value):
            return models.encode(value)
        return self._encode_zones(codec, value) or codec.encode(value)

    def _encode_zones(self, codec: Codec, value: Any) -> bytes | None:
        """Only the strict mode keeps time zones. In the others, older releases must be able to read the result."""
        return codec.encode_zones(value) if self._mode == "strict" and self.keeps_zones else None

    def _check_version(self, codec: Codec, data: bytes) -> None:
        if not self._allows_later_values:
            codec.reject_hidden_values(data)

    def _round_trip(self, codec: Codec, value: Any) -> tuple[bytes, Any]:
        """Returns the encoded value, and what a restore makes of it."""
        zoned = self._encode_zones(codec, value)
        data, restored = codec.round_trip(value, keep_ints=True)
        self._check_version(codec, data)

        if zoned is not None:
            return zoned, codec.restore(zoned)
        if self._mode == "initial":
            return data, codec.read(data)
        return data, restored

    def construct(self, field: Field, record: Any, fields: dict[str, Any]) -> Any:
        """Builds a record from copies of its fields as a restore does, and verifies what `__post_init__` derives."""
        try:
            restored = construct(type(record), fields)
            changed = attribute_difference(record, restored)
        except _INVALID as error:
            raise self._invalid(field, error) from None
        self._report(field, changed, bool(changed) and self._mode == "strict")
        return restored

    def _invalid(self, field: Field, error: Exception) -> TypeError:
        name = f"{self.interface.cls.__name__}.{field.name}"
        text = f"{name} holds a value that is not a valid {field.kind.text}: {error}"
        return blame(name, TypeError(text + CORRECTION_ADVICE))

    def _report(self, field: Field, changed: str, fails: bool) -> None:
        name = f"{self.interface.cls.__name__}.{field.name}"
        text = f"{name} holds {changed}; it is declared as {field.kind.text}"
        if fails:
            raise blame(name, TypeError(text))
        if changed:
            self._changes.setdefault(field.name, text)


def _every_release_rejects(value: Any, decoded: Any) -> bool:
    """Whether a type has disappeared entirely, or a large int has become text."""
    return bool(types_in(value) - types_in(decoded) - {int}) or (has_large_ints(value) and value != decoded)
