"""Builds the state of the next class version, at the log entry that activates it (S22, versions)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ..context import RESERVED_ATTRIBUTE, RUNNING, Moment
from ..definition.interface import Interface
from ..definition.upgrades import carry_over_of, has_upgrade
from ..formats import CARRY_OVER_FORMAT, EXTRA_TYPES_UPGRADE_FORMAT, NEWEST_FORMAT, STRICT_UPGRADE_FORMAT
from ..snapshot.parts import owners
from ..snapshot.read_back import ReadBack
from ..snapshot.rows import Pacer, captured
from ..table.table_dict import stored_attribute
from ..versions.class_checks import problems_of_upgrade
from ..versions.history import Versions
from .inactive_fields import Drafts, guard_fields, reset_added_fields
from .row_defaults import row_defaults


async def saved_state(old: Interface, new: Interface, state: Any, versions: Versions, moment: Moment) -> list[bytes]:
    """Returns a snapshot that undoes a failed activation, or no chunks if this activation is not undone."""
    runs_upgrade = old.cls is not new.cls and has_upgrade(new.cls) and new.format >= CARRY_OVER_FORMAT
    if not (runs_upgrade or new.has_hooks):
        return []
    read_back = ReadBack(old, "strict" if versions.strict else "lenient", {}, allows_later_values=True)
    try:
        return [chunk async for chunk in await captured(read_back, state, moment.index, moment.now, versions)]
    except TypeError as error:
        if new.has_hooks:
            raise TypeError(f"version {old.version} of {new.name} stays active: {error}") from None
        return []  # `upgrade` may be meant to correct the invalid value


async def activate(
    old: Interface,
    new: Interface,
    old_state: Any,
    versions: Versions,
    moment: Moment,
    object_for: Callable[[Interface], Any],
) -> Any:
    """Returns the state of the new version, and records the switch in `versions`. If this raises, the old version stays
    active. `object_for` provides the object if the new version has another class.
    """
    strict, pacer = new.format >= STRICT_UPGRADE_FORMAT, Pacer()
    if strict and (problems := problems_of_upgrade(old, new, versions.strict)):
        raise TypeError(f"version {old.version} of {new.name} stays active: {problems[0]}")
    for _ in reset_added_fields(old, old_state):
        await pacer.rest()
    moment._entry, RUNNING.moment = b"", moment
    RUNNING.drafts = Drafts(new.version, moment._format) if guard_fields(new) else None
    try:
        if new.cls is type(old_state):
            new.layout.create_parts(new.version, state := old_state)
        else:
            _fill(new, state := object_for(new), old, old_state, moment)
        _run_hooks(new, state, moment)
    finally:
        moment.version = old.version
        moment._entry = RUNNING.moment = RUNNING.drafts = None
    if state is not old_state or new.has_hooks:
        # Activation cannot be undone, so first prove that a snapshot can hold the entire state. Release 0.2.0 rejects a
        # new state with time zones, and its logs must replay.
        keeps_zones = new.format >= EXTRA_TYPES_UPGRADE_FORMAT or new.has_hooks
        read_back = ReadBack(new, "strict" if strict else "lenient", {}, keeps_zones=keeps_zones)
        try:
            async for _ in await captured(read_back, state, 0, 0.0, versions):
                pass
        except TypeError as error:
            raise TypeError(f"version {old.version} of {new.name} stays active: {error}") from None
    versions.switch(old, new, strict)
    versions.row_defaults = row_defaults(old, new, versions.row_defaults)
    return state


def _run_hooks(new: Interface, state: Any, moment: Moment) -> None:
    moment.version = new.version
    for path, cls, layout in new.owners():
        for hook in layout.hooks.get(new.version, ()):
            for owner in [owner for _, owner in owners(state, path) if owner is not None]:
                hook(owner)
                if strays := vars(owner).keys() - layout.attributes - {RESERVED_ATTRIBUTE}:
                    kind = cls.__name__
                    name = min(strays)
                    raise AttributeError(
                        f"{kind}.{hook.__name__} sets {name}, which is not declared; add `{name}: <type>` to {kind}"
                    )


def _fill(new: Interface, state: Any, old: Interface, old_state: Any, moment: Moment) -> None:
    """Sets the fields of `state` from the old fields of the same names, and with its method `upgrade`."""
    attributes = state.__dict__
    for name in attributes.keys() - {RESERVED_ATTRIBUTE}:
        del attributes[name]  # set by `__init__` on this node only
    inactive = new.layout.defaults(NEWEST_FORMAT)
    attributes.update(inactive)
    if new.format >= CARRY_OVER_FORMAT:
        _carry_over(new, state, old, old_state)
    elif has_upgrade(new.cls):
        state.upgrade(old_state)
    else:
        attributes.update({name: stored_attribute(old_state, name) for name in new.attributes - inactive.keys()})
        for name in new.attributes & new.parts.keys():
            attributes[name] = new.parts[name].renewed(attributes[name], moment)
    for name, default in new.layout.before_loading(1, moment).items():
        if name not in new.layout.tables:  # `upgrade` cannot know the library's fields
            attributes.setdefault(name, getattr(old_state, name, default))
    if wrong := sorted((attributes.keys() - {RESERVED_ATTRIBUTE}) ^ new.attributes):
        what = "does not set" if wrong[0] in new.attributes else "sets the undeclared field"
        raise AttributeError(f"{new.name}.upgrade {what} {wrong[0]}; version {old.version} stays active")
    new.layout.convert_tables(attributes)


def _carry_over(new: Interface, state: Any, old: Interface, old_state: Any) -> None:
    plan = carry_over_of(old, new)
    failures = plan.fill(old_state, state)
    if has_upgrade(new.cls):
        state.upgrade(old_state)
        plan.convert_assigned(old_state, state)

    for name, error in failures.items():
        if name not in vars(state):
            raise TypeError(
                f"version {old.version} of {new.name} stays active: {name} cannot be carried over ({error}); set it in "
                f"{new.cls.__name__}.upgrade"
            )
