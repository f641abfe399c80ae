"""Compares two releases of an application, for `changed_code="refuse"` and `rehearse` (S29, changed code)."""

from collections.abc import Collection, Iterator

import msgspec

from ..._classes.versions.differences import Change, keeps_fields, schema_changes
from .hashing.code_hashes import DEFAULT_PREFIX, UPGRADE, shown_name
from .policy import Action, Occasion, Pair


def unused_upgrade(name: str, version: int) -> Change:
    advice = f"move its code to a method marked `@on_activation({version})`"
    return Change(f"`{name}.{UPGRADE}` would not run without `before=`", advice)


class Comparison:
    """What keeps a release from following the other one of its pair, while the version `active` is active.

    `replayed` has the versions whose activation it would apply again.
    """

    def __init__(
        self, pair: Pair, active: int, replayed: Collection[int] = (), occasion: Occasion = Occasion.START
    ) -> None:
        self.pair = pair
        self._occasion = occasion
        self._old = pair.other
        self._new = new = pair.mine
        self._active = active
        self._replayed = replayed
        self._newest = max(new.schemas)
        self._name = new.schemas[self._newest].name
        #: The value of `accept_code` for this pair.
        self.hash = pair.hash
        #: The problems that `accept_code` does not override, and the ones that it does.
        self.of_schema = [*self._schemas(), *self._lost_migrations()]
        self.of_code = [*dict.fromkeys(self._commands()), *self._activations()]

    def problems(self) -> list[Change]:
        is_accepted = self.pair.action(self._occasion, self.pair.verdict_without_marker) is Action.ALLOW
        problems = self.of_schema + ([] if is_accepted else self.of_code)
        needs_version = len(problems) > len(list(self._lost_migrations()))
        if needs_version and self._newest == self._active:
            advice = f"write `class {self._name}(…, version={self._active + 1})`"
            problems.append(Change(f"`{self._name}` still has version {self._active}", advice))
        return problems

    @property
    def needs_no_migration(self) -> bool:
        """Whether the new release still has the active version, with all of its fields."""
        old, new = self._old.schemas.get(self._active), self._new.schemas.get(self._active)
        return old is not None and new is not None and keeps_fields(old, new)

    def _schemas(self) -> Iterator[Change]:
        active = self._active
        oldest = min(self._new.schemas)
        if active > self._newest:
            text = f"version {active} is active, but `{self._name}` has version {self._newest}"
            yield Change(text, "deploy the newer release, because an activation cannot be undone")
            return

        changes = []
        if active in self._old.schemas:
            old = self._old.schemas[active]
            new = self._new.schemas[max(active, oldest)]
            # Only the state tells whether a marked `on_alarm` is also a command.
            handlers = {*old.alarm_handlers, *new.alarm_handlers}
            commands = {name: text for name, text in old.commands.items() if name not in handlers}
            kept = {name: text for name, text in new.commands.items() if name not in handlers}
            old = msgspec.structs.replace(old, commands=commands)
            changes = schema_changes(old, msgspec.structs.replace(new, commands=kept), active + 1)
        yield from changes

        if active < oldest and not changes:
            advice = f"mark what version {oldest} changes, or keep the old class and name it with `before=`"
            yield Change(f"`{self._name}` does not support the active version {active}", advice)
        elif min(self._replayed, default=oldest + 1) <= oldest <= active:
            text = f"`{self._name}` no longer supports version {oldest - 1}, which the log still has"
            yield Change(text, "first take a snapshot with the previous release")

    def _lost_migrations(self) -> Iterator[Change]:
        """An older backup would pass these versions without their migration."""
        for version, _, _ in self._old.code.classes[1:]:
            if version <= self._active and any(
                oldest < version <= newest for oldest, newest, _ in self._new.code.classes
            ):
                text = f"`before=` was removed, but `{self._name}` still supports version {version - 1}"
                yield Change(text, f"also remove all markers up to version {version}")

    def _commands(self) -> Iterator[Change]:
        following = self._active + 1
        may_be_older = self._occasion is Occasion.JOIN or self.pair.returns_by_checked_steps
        verdicts = self.pair.by_markers(self._active, may_be_older=may_be_older)
        shared = self._new.code.shared_commands(self._old.code, self._active)
        for name in self.pair.refused(self._occasion, verdicts):
            earlier = shared[name][0].changed
            marker = f"`@command(changed={(*earlier, following) if earlier else following})`"
            condition = f"`self.raft.version >= {following}`"
            if name.startswith(DEFAULT_PREFIX):
                advice = (
                    f"keep it, set the new value in the part's `__init__` if {condition}, and write {marker} above the "
                    "part's commands"
                )
                yield Change(f"{name} has changed", advice)
            else:
                advice = f"write {marker}, and keep its old behaviour unless {condition}"
                if self.of_schema:
                    advice += " (not needed if it only constructs a record with an added field)"
                yield Change(f"`{shown_name(name)}` has changed", advice)

    def _activations(self) -> Iterator[Change]:
        old = self._old.code
        new = self._new.code
        hook = f"`@on_activation({self._active + 1})`"
        for version in sorted({*range(2, self._active + 1), *self._replayed}):
            for name in self.pair.activation(version):
                if name not in old.bodies(version):
                    yield Change(f"`{name}` was added, but version {version} is already active", f"write {hook}")
                elif name not in new.bodies(version):
                    advice = f"keep it until you remove the other markers of version {version}"
                    yield Change(f"`{name}` was removed", advice)
                elif version in self._replayed:
                    text = f"{name} has changed, and the activation of version {version} would be replayed"
                    yield Change(text, "first take a snapshot with the previous release")

        if new.adds_unused_upgrade(old):
            yield unused_upgrade(self._name, self._active + 1)

    def marked(self) -> list[Change]:
        """Returns the changes that the versions after the active one declare."""
        return list(dict.fromkeys(self._marked()))  # a marked `on_alarm` also has the hash of `pass_time`

    def _marked(self) -> Iterator[Change]:
        schemas = self._new.schemas
        for version in range(max(self._active, min(schemas)) + 1, self._newest + 1):
            for change in schema_changes(schemas[version - 1], schemas[version], version):
                yield Change(f"{change.text} in version {version}")
            for name, body in self._new.code.bodies(version).items():
                if version in body.changed and not name.startswith(DEFAULT_PREFIX):
                    yield Change(f"`{shown_name(name)}` has changed in version {version}")
                elif body.activation == version and name.endswith(UPGRADE):
                    yield Change(f"`{self._name}` is migrated from its `before=` class in version {version}")
                elif body.activation == version and not name.startswith(DEFAULT_PREFIX):
                    yield Change(f"`{name}` runs at the activation of version {version}")
