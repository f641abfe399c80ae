"""Builds the state of the next class version, at the log entry that activates it (S49, activations)."""

from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from operator import itemgetter
from typing import Any

from .._apply.faults import is_node_fault
from .._classes.definition.interface import Interface
from .._classes.definition.layout import Layout
from .._classes.definition.transactions import run_in_activation
from .._classes.definition.upgrades import carry_over_of, has_upgrade
from .._classes.host.mistake_checks import CallChecks
from .._classes.snapshot.parts import owners
from .._classes.snapshot.read_back import ReadBack
from .._classes.versions.class_checks import problems_of_upgrade
from .._classes.versions.history import Versions
from .._context.moment import RESERVED_ATTRIBUTE, RUNNING, Moment, attributes_of, in_format
from .._formats import (
    ASSIGNED_TABLE_FORMAT,
    CARRY_OVER_FORMAT,
    EXTRA_TYPES_UPGRADE_FORMAT,
    KEPT_ROWS_FORMAT,
    NEWEST_FORMAT,
    STRICT_UPGRADE_FORMAT,
    TOUCHED_FIELDS_FORMAT,
)
from .._tables.table_dict import stored_attribute
from .._util.blame import blame_row, blamed_row
from .._values.stepwise import Steps, converted_items
from .._values.types.records import is_only_data
from .field_access import FieldAccess
from .row_defaults import row_defaults
from .slices import Slices
from .state_check import changed_fields, check_fields
from .undo_log import UndoLog


class NextState:
    """One attempt to build it. The application's methods are never called from a generator, which
    would change the error that their `StopIteration` causes.
    """

    def __init__(
        self,
        old: Interface,
        new: Interface,
        old_state: Any,
        versions: Versions,
        moment: Moment,
        log: UndoLog | None,
        before_method: Callable[[], None],
        call_checks: CallChecks,
    ) -> None:
        self._call_checks = call_checks
        self._before_method = before_method
        self._old = old
        self._new = new
        self._old_state = old_state
        self._versions = versions
        self._moment = moment
        self._log = log
        self._slices = Slices()
        self._access = FieldAccess(old, new, moment, log)
        self._postpones_tables = new.format >= ASSIGNED_TABLE_FORMAT and self._access.is_observable
        self._drafts: Any = None
        #: What `self.raft.version` shows. `upgrade` runs in the old version, and hooks in the new one.
        self._version = old.version

    async def build(self, state: Any, open_added_fields: Steps) -> None:
        """Fills in an object of the new class, which may be the old state, and records the switch in
        `versions`. If this raises, the old version stays active. `open_added_fields` is from `Upgradable`.
        """
        old, new, versions = self._old, self._new, self._versions
        strict = new.format >= STRICT_UPGRADE_FORMAT
        if strict and (problems := problems_of_upgrade(old, new, versions.strict)):
            raise stays_active(old, problems[0])

        self._drafts = await self._slices.run(open_added_fields)
        # The values of a lenient version have never had the strict check.
        if new.format < TOUCHED_FIELDS_FORMAT or not versions.strict or not self._access.is_observable:
            await self._slices.run(self._access.touch(self._access.names))

        if state is self._old_state:
            await self._slices.run(new.layout.create_parts(new.version, state), self._in_entry)
        else:
            await self._fill(state)
        await self._run_hooks(state)
        if state is not self._old_state or new.has_hooks:
            await self._check(state, strict)

        versions.switch(old, new, strict)
        versions.row_defaults = row_defaults(old, new, versions.row_defaults)

    @contextmanager
    def _in_entry(self) -> Iterator[None]:
        """Provides the context of a command. Nothing may be awaited in it."""
        moment = self._moment
        moment._entry, moment.version = b"", self._version
        RUNNING.moment, RUNNING.drafts = moment, self._drafts
        RUNNING.format = self._new.format
        if self._new.format >= KEPT_ROWS_FORMAT:
            RUNNING.keeps_rows_in = self._new.version
        try:
            yield
        finally:
            moment._entry, moment.version = None, self._old.version
            RUNNING.moment = RUNNING.drafts = RUNNING.keeps_rows_in = None
            RUNNING.format = 0

    async def _run_method(self, method: Callable[..., None], calls: Callable[[], Awaitable[None]]) -> None:
        """Prepares and completes the calls of one method of the application."""
        await self._slices.run(self._access.save_ahead(method))
        self._before_method()
        try:
            with self._access.observing():
                await calls()
        except Exception as error:
            if not is_node_fault(error):
                await self._convert_assigned_tables()  # an assignment's error came first
            raise
        await self._convert_assigned_tables()

    async def _convert_assigned_tables(self) -> None:
        await self._slices.run(self._access.tables.convert_all(), self._in_entry)

    def _call(self, method: Callable[..., None], owner: Any, *arguments: Any) -> None:
        """Calls a method of the application, and notes which attributes it uses."""
        before = attributes_of(owner).copy()
        where = f"{type(owner).__name__}.{getattr(method, '__name__', 'upgrade')}"
        if self._new.is_atomic:
            method = partial(run_in_activation, method)
        if self._postpones_tables:
            RUNNING.assigned_tables = self._access.tables
        try:
            self._call_checks.begin_activation(where)
            self._access.call(method, owner, *arguments)
        finally:
            self._call_checks.end()
            RUNNING.assigned_tables = None

        after = attributes_of(owner)
        for name in before.keys() | after.keys():
            is_kept = name in before and name in after and before[name] is after[name]
            if not is_kept:
                self._access.assigned.add(name)

    async def _check(self, state: Any, strict: bool) -> None:
        """An activation is final, so this first proves that a snapshot can hold the new state."""
        old, new = self._old, self._new
        touched = self._access.touched | self._access.assigned
        if self._log is not None:
            touched |= await self._slices.run(self._log.reassigned_names())
            touched |= await self._slices.run(self._access.changed_elsewhere())
        fields = list(new.fields.values())
        if not touched >= self._access.names:
            fields = await self._slices.run(changed_fields(old, new, state, touched))

        # Release 0.2.0 rejects a new state with time zones, and its logs must replay.
        keeps_zones = new.format >= EXTRA_TYPES_UPGRADE_FORMAT or new.has_hooks
        read_back = ReadBack(new, "strict" if strict else "lenient", {}, keeps_zones=keeps_zones)
        try:
            await self._slices.run(check_fields(read_back, fields, state))
            in_format(new.format, new.cls.__raftify_rules__.check_migrated, state)
        except TypeError as error:
            raise stays_active(old, error) from None

    # ---- `on_activation` ---------------------------------------------------------------------------------------------

    async def _run_hooks(self, state: Any) -> None:
        self._version = self._new.version
        for path, _, layout in self._new.owners():
            for hook in layout.hooks.get(self._version, ()):
                await self._slices.run(self._access.touch({part.attribute for part in path}))
                found = await self._slices.run(converted_items(itemgetter(1), owners(state, path)))
                if any(owner is not None for owner in found):
                    await self._run_method(hook, partial(self._call_hook, hook, layout, deque(found)))

    async def _call_hook(self, hook: Callable[[Any], None], layout: Layout, waiting: deque[Any]) -> None:
        while waiting:
            with self._in_entry():
                self._run_slice_of_hooks(hook, layout, waiting)
            await self._slices.rest()

    def _run_slice_of_hooks(self, hook: Callable[[Any], None], layout: Layout, waiting: deque[Any]) -> None:
        while waiting:
            if (owner := waiting.popleft()) is not None:
                self._call(hook, owner)
                _reject_undeclared(owner, layout, hook)
            if self._slices.is_spent:
                return

    # ---- `before=` ---------------------------------------------------------------------------------------------------

    async def _fill(self, state: Any) -> None:
        """Sets the fields of `state` from the old fields of the same names, and with its method `upgrade`."""
        old, new = self._old, self._new
        with self._in_entry():
            inactive = new.layout.defaults(NEWEST_FORMAT)

        if new.format >= CARRY_OVER_FORMAT:
            await self._carry_over(state, inactive)
        elif has_upgrade(new.cls):
            replace_attributes(state, inactive)
            await self._run_upgrade(state)
        else:
            await self._slices.run(self._assign_unconverted(state, inactive), self._in_entry)

        attributes = vars(state)
        with self._in_entry():
            for name, default in new.layout.before_loading(1, self._moment).items():
                if name not in new.layout.tables:  # `upgrade` cannot know the library's fields
                    attributes.setdefault(name, getattr(self._old_state, name, default))
            if wrong := sorted((attributes.keys() - {RESERVED_ATTRIBUTE}) ^ new.attributes):
                what = "does not set" if wrong[0] in new.attributes else "sets the undeclared field"
                raise AttributeError(f"{new.name}.upgrade {what} {wrong[0]}; version {old.version} stays active")
        await self._slices.run(new.layout.convert_tables(attributes), self._in_entry)

    def _assign_unconverted(self, state: Any, inactive: dict[str, Any]) -> Steps:
        new = self._new
        attributes = {name: stored_attribute(self._old_state, name) for name in new.attributes - inactive.keys()}
        attributes |= inactive
        for name in new.attributes & new.parts.keys():
            attributes[name] = yield from new.parts[name].renewed(attributes[name], self._moment)
        replace_attributes(state, attributes)

    async def _run_upgrade(self, state: Any) -> None:
        upgrade = self._new.cls.upgrade

        async def call() -> None:
            with self._in_entry():
                self._call(upgrade, state, self._old_state)

        await self._run_method(upgrade, call)

    async def _carry_over(self, state: Any, attributes: dict[str, Any]) -> None:
        new = self._new
        plan = carry_over_of(self._old, new)
        if self._log is not None:
            await self._slices.run(self._log.save(_given_to_constructors(self._old, new)))
        failures = await self._slices.run(plan.fill(self._old_state, attributes), self._in_entry)

        replace_attributes(state, attributes)
        attributes.clear()  # a value that `upgrade` replaces must be freed
        if has_upgrade(new.cls):
            await self._run_upgrade(state)
            await self._slices.run(plan.convert_assigned(self._old_state, state), self._in_entry)

        for name, error in failures.items():
            if name not in vars(state):
                reason = f"{name} cannot be carried over ({error}); set it in {new.cls.__name__}.upgrade"
                raise blame_row(blamed_row(error), stays_active(self._old, reason))


def _given_to_constructors(old: Interface, new: Interface) -> Iterator[str]:
    """Yields the attributes whose conversion passes old values to code of the application."""
    for name, field in new.fields.items():
        is_converted = name not in old.fields or old.fields[name].own.annotation != field.own.annotation
        if is_converted and not all(is_only_data(cls) for _, cls in field.own.classes):
            yield from name.split(".")


def stays_active(old: Interface, reason: object) -> TypeError:
    return TypeError(f"version {old.version} of {old.name} stays active: {reason}")


def replace_attributes(state: Any, values: dict[str, Any]) -> None:
    attributes = vars(state)
    for name in attributes.keys() - {RESERVED_ATTRIBUTE}:
        del attributes[name]
    attributes.update(values)


def _reject_undeclared(owner: Any, layout: Layout, hook: Callable[[Any], None]) -> None:
    if strays := attributes_of(owner).keys() - layout.attributes - {RESERVED_ATTRIBUTE}:
        kind = type(owner).__name__
        name = min(strays)
        raise AttributeError(
            f"{kind}.{hook.__name__} sets {name}, which is not declared; add `{name}: <type>` to {kind}"
        )
