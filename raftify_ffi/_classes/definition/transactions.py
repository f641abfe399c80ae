"""Runs the methods of an atomic class as transactions (S53, atomic classes).

The texts of the errors are the outcomes of commands, so they must not change.
"""

import functools
import math
from collections.abc import Callable
from typing import Any, Final

import msgspec

from ..._apply.faults import LocalFault
from ..._context.moment import RUNNING, attributes_of, outside_transaction, running_format
from ..._formats import EXACT_MODEL_FORMAT
from ..._tables.changes import Changes, RowLimit
from ..._tables.typed import Table
from ..._util.blame import blame
from ..._values.codec.compare import difference
from ..._values.codec.shapes import Shape
from ..._values.types.annotations import Kind
from .layout import Layout

#: This decides the outcomes of commands. Never change it, nor how rows are counted.
COMMAND_LIMIT: Final = RowLimit(rows=250_000, size=128 << 20)
NO_LIMIT: Final = RowLimit(math.inf, math.inf)

_MISSING: Final[Any] = object()
_CODEC_ERRORS: Final = (AttributeError, TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError)


class Transactions:
    """Runs the commands of one version of a class."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        self._shapes = {name: Shape(kind) for name, kind in layout.fields.items() if name not in layout.tables}
        #: For each field, the classes whose values need no check.
        self._always_valid = {name: _always_valid_classes(kind) for name, kind in layout.fields.items()}

    def run[T](
        self, where: str, state: Any, method: Callable[[Any, Any], T], argument: Any, limit: RowLimit | None = None
    ) -> T:
        """Calls `method(state, argument)`. Any exception leaves the state as it was."""
        outer = RUNNING.changes  # a test may call the command of one object from that of another
        RUNNING.changes = changes = Changes(where, state, state.__dict__.copy(), limit or COMMAND_LIMIT)
        try:
            result = method(state, argument)
            self.commit(state, changes)
        except BaseException:
            _undo(state, changes)
            raise
        finally:
            RUNNING.changes = outer
        return result

    def run_between(self, state: Any, function: Callable[[], None]) -> None:
        """Commits the running transaction, calls a function that runs its own, and begins another one."""
        changes = RUNNING.changes
        changes.before_pass_time()
        self.commit(state, changes)
        try:
            outside_transaction(function)
        finally:
            changes.begin_again(state.__dict__.copy())

    def commit(self, state: Any, changes: Changes) -> None:
        """Checks the assigned fields, and stores the changed rows. After an exception, the caller must undo."""
        if changes.is_too_large:
            raise changes.too_large_error()
        self.check_fields(changes.where, state, changes.fields)
        changes.commit(state.__dict__)

    def check_fields(self, where: str, state: Any, before: dict[str, Any]) -> None:
        """Checks the attributes that differ from those in `before`."""
        attributes = state.__dict__
        for name, old in before.items():
            value = attributes.get(name, _MISSING)
            if value is not old and type(value) not in self._always_valid.get(name, ()):
                self._check_field(where, state, name, value)
        if len(attributes) != len(before):
            self._check_new_attributes(where, state, attributes.keys() - before.keys())

    def _check_new_attributes(self, where: str, state: Any, names: set[str]) -> None:
        if undeclared := names - self._layout.attributes:
            name, kind = min(undeclared), type(state).__name__
            text = f"{where} was undone, because it sets {name}, which is not declared; add `{name}: <type>` to {kind}"
            raise blame(where, AttributeError(text))

    def _check_field(self, where: str, state: Any, name: str, value: Any) -> None:
        if problem := self._problem_of(name, value, running_format()):
            text = f"{where} was undone, because {type(state).__name__}.{name} {problem}"
            raise blame(where, TypeError(f"{text}; assign a value of its declared type"))

    def _problem_of(self, name: str, value: Any, format: int) -> str:
        layout = self._layout
        if name not in layout.attributes:
            return ""  # a query has left it behind
        if value is _MISSING:
            return "was deleted"
        if name in self._shapes:
            return _problem_of_value(self._shapes[name], value, format)

        if name in layout.tables:
            is_valid = isinstance(value, Table) and value.declared is not None
        else:  # the alarms, or a field that is not active yet and keeps its default
            is_valid = name not in layout.parts or type(value) is layout.parts[name].cls
        return "" if is_valid else f"cannot hold this {type(value).__name__}"


@functools.lru_cache(maxsize=256)
def transactions_of(layout: Layout) -> Transactions:
    return Transactions(layout)


def run_unchecked[T](name: str, state: Any, call: Callable[[], T], *, is_migration: bool) -> T:
    """Calls `__init__` or an activation's method, and stores the rows that it has changed. The node checks the fields
    afterwards, and discards or restores the state after a failure.
    """
    outer = RUNNING.changes
    kind: type[Changes] = state.__raftify_rules__.migration_changes if is_migration else Changes
    RUNNING.changes = changes = kind(f"{type(state).__name__}.{name}", state, {}, NO_LIMIT)
    changes.is_migration = is_migration
    try:
        result = changes.run(call)
        changes.commit(attributes_of(state))
    finally:
        RUNNING.changes = outer
    return result


def run_in_activation(method: Callable[..., None], state: Any, *arguments: Any) -> None:
    """Calls a hook, or `upgrade` with the old state."""
    run_unchecked(method.__name__, state, functools.partial(method, state, *arguments), is_migration=bool(arguments))


def _undo(state: Any, changes: Changes) -> None:
    try:
        changes.undo(state.__dict__)
    except Exception as error:
        raise LocalFault(f"cannot undo {changes.where}: {error!r}") from error


def _always_valid_classes(kind: Kind) -> frozenset[type]:
    """A str may have a lone surrogate. A large int is stored as text, which another member of a union may take."""
    is_only_int = kind.exact <= {int, type(None)}
    return kind.exact if is_only_int else kind.exact - {int, str}


def _problem_of_value(shape: Shape, value: Any, format: int) -> str:
    """Returns why a snapshot would reject the value of a field, or `""`."""
    codec, kind = shape.codec, shape.kind
    drafts, RUNNING.drafts = RUNNING.drafts, None  # a snapshot sees the defaults of inactive fields
    try:
        data, changed = codec.encode_lossless(value), ""
        if data is None and format >= EXACT_MODEL_FORMAT and shape.exact_models.applies_to(value):
            data, restored = shape.exact_models.round_trip(value)
            changed = difference(value, restored)
        elif data is None:
            zoned = codec.encode_zones(value)
            data, restored = codec.round_trip(value, keep_ints=True)
            changed = difference(value, restored if zoned is None else codec.restore(zoned))
        codec.reject_hidden_values(data)
    except _CODEC_ERRORS as error:
        return f"holds a value that is not a valid {kind.declared_text}: {error}"
    finally:
        RUNNING.drafts = drafts
    return changed and f"holds {changed}"
