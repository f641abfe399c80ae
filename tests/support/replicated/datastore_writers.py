"""Calls the releases of `datastore_edits.py`, and keeps a model of what they have acknowledged in plain dicts."""

import copy
import random
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from raftify_ffi import Closed, RaftError, Refused, ResultLost
from support.polling import TIMEOUT

from .datastore_edits import RECIPES, RETIRABLE, Release, number_of

#: The codes for a call that needs more than one of its releases has.
_RELEASE_CODES = ("raftify.other_release", "raftify.unknown_value")


@dataclass
class Model:
    """The data of one writer. A row lacks the added fields that have never been set."""

    items: dict[str, dict[str, Any]] = field(default_factory=dict)
    #: The added tables, and the added fields of the class.
    others: dict[str, Any] = field(default_factory=dict)
    accounts: dict[str, int] = field(default_factory=dict)

    def balances(self) -> dict[str, list[int]]:
        """An account has its number once for each recipe."""
        return {key: [value] * len(RECIPES) for key, value in self.accounts.items()}


@dataclass
class Step:
    command: str
    key: str
    arguments: dict[str, Any]
    #: The model after the step.
    model: Model
    #: The added things that the step uses.
    needs: list[str]


def view(row: Any, names: Sequence[str], release: Release) -> dict[str, Any] | None:
    """Returns the first fields of a row of the model or of the release's `Item`, and the added ones that have these names."""
    if row is None:
        return None

    def get(record: Any, name: str) -> Any:
        if not isinstance(record, dict):
            return getattr(record, release.attribute(name))
        return record[name] if name in record else number_of(name)

    shown = {name: get(row, name) for name in ("stamp", "size", *(one for one in names if one.startswith("field")))}
    details = ("label", *(one for one in names if one.startswith("detail")))
    shown["parts"] = [{name: get(part, name) for name in details} for part in get(row, "parts")]
    shown["status"] = getattr(status := get(row, "status"), "value", status)
    return shown


def _without(record: dict[str, Any], names: list[str]) -> dict[str, Any]:
    return {name: value for name, value in record.items() if name not in names}


def _set_fields(row: dict[str, Any] | None, release: Release) -> list[str]:
    """Returns the release's added fields that do not have their default in a row of the model."""
    records = [] if row is None else [row, *row["parts"]]
    names = release.names("field", "detail")
    return [name for name in names if any(one.get(name, number_of(name)) != number_of(name) for one in records)]


def _is_from_restart(error: RaftError) -> bool:
    return error.retryable or isinstance(error, Closed)


class Writer:
    """Has its own keys, which start with its name, and makes one call at a time."""

    def __init__(self, name: str, seed: int, releases: list[Release]) -> None:
        self.name = name
        self.model = Model()
        #: The number of the last step that has taken effect, and the model after each such step.
        self.last_step = 0
        self.history = {0: self.model}
        self.outcomes: Counter[str] = Counter()
        self._random = random.Random(f"{name} {seed}")
        self._releases = releases
        self._steps = 0

    async def write(self, caller: Any, release: Release, oldest: int, fallback: Any) -> None:
        """Makes one call. No node runs a release before `oldest`, and the client `fallback` outlives all nodes."""
        step = self._choose(release)
        self._steps += 1
        method = getattr(release.module.Desk, step.command)
        try:
            leader, row = await caller.within(TIMEOUT).call(
                method, step.key, self._steps, **release.keywords(step.arguments)
            )
        except Refused as refusal:
            self._check_refusal(refusal, step, release, oldest)
        except ResultLost:
            self._keep(step.model, "result lost")
        except RaftError as error:
            if error.committed is not None and not _is_from_restart(error):
                raise
            await self._resolve(step, error, fallback)
        else:
            self._keep(step.model, "acknowledged")
            if step.command != "set_account":
                self._check_row(step.key, row, release, leader)

    async def read(self, caller: Any, release: Release) -> None:
        key = self._key()
        try:
            node, row = await caller.within(TIMEOUT).call(release.module.Desk.get, key)
        except Refused as refusal:
            needs = self._needs_of_row(key) + _set_fields(self.model.items.get(key), release)
            if refusal.code not in _RELEASE_CODES or not needs:
                raise
        except RaftError as error:
            if not _is_from_restart(error):
                raise
        else:
            self._check_row(key, row, release, node)

    async def read_accounts(self, caller: Any, release: Release) -> None:
        """No release refuses this, whichever fields it has."""
        try:
            balances = await caller.within(TIMEOUT).call(release.module.Desk.balances, self.name)
        except RaftError as error:
            if isinstance(error, Refused) or not _is_from_restart(error):
                raise
        else:
            assert balances == self.model.balances()

    def rewind(self, step: int) -> None:
        """Called after a restore."""
        self.last_step, self.model = step, self.history[step]

    def _keep(self, model: Model, outcome: str) -> None:
        self.last_step = self._steps
        self.model = self.history[self._steps] = model
        self.outcomes[outcome] += 1

    async def _resolve(self, step: Step, error: RaftError, client: Any) -> None:
        """Finds out whether the step has taken effect, and ensures that it cannot do so later."""
        last = await client.within(TIMEOUT).call(self._releases[-1].module.Desk.fence, self.name, self._steps)
        assert last in (self.last_step, self._steps)
        is_applied = last == self._steps
        assert error.committed in (None, is_applied), error
        self._keep(step.model if is_applied else self.model, f"{type(error).__name__}, committed={error.committed}")

    def _check_refusal(self, refusal: Refused, step: Step, caller: Release, oldest: int) -> None:
        assert refusal.code in _RELEASE_CODES, refusal
        assert (refusal.committed, refusal.retryable) == (False, True)
        retired = self._releases[-1].retired
        may_lack_need = any(number_of(name) > oldest or name in retired for name in step.needs)
        may_lack_value = any(number_of(name) > oldest for name in _set_fields(self.model.items.get(step.key), caller))
        assert may_lack_need or may_lack_value, (refusal, step, oldest)
        self.outcomes["refused"] += 1

    def _check_row(self, key: str, row: Any, caller: Release, node: int) -> None:
        """A hidden field, and one that the node has retired, show their defaults. No other value is misreported."""
        answering, stored = self._releases[node], self.model.items.get(key)
        names = caller.names("field", "detail")
        cleared = [name for name in names if name in caller.hidden or name in answering.retired]
        kept = [name for name in names if name not in cleared and name not in self._releases[-1].retired]

        expected = stored and _without(stored, cleared) | {"parts": [_without(one, cleared) for one in stored["parts"]]}
        assert view(row, cleared + kept, caller) == view(expected, cleared + kept, caller), (key, caller.number, node)

    def _key(self) -> str:
        return f"{self.name}{self._random.randrange(6)}"

    def _needs_of_row(self, key: str) -> list[str]:
        """Returns the values of the row that older releases cannot read."""
        row = self.model.items.get(key, {"status": "status0", "size": 0})
        needs = [] if row["status"] == "status0" else [row["status"]]
        return needs if row["size"] is not None else [*needs, f"none{self._releases[-1].optional_since}"]

    # ---- choosing a step ---------------------------------------------------------------------------------------------

    def _choose(self, release: Release) -> Step:
        rng, key = self._random, self._key()
        step = Step("", key, {}, copy.deepcopy(self.model), self._needs_of_row(key))
        if rng.random() < 0.2:
            value = step.model.accounts[key] = rng.randrange(1000)
            return Step("set_account", key, {"value": value}, step.model, [])
        if key not in step.model.items:
            if step.model.items and rng.random() < 0.3:
                return self._move(step)
            return self._insert(step, release)

        kinds = RETIRABLE if self.name == "a" else RETIRABLE[:-1]  # one writer owns the fields of the class
        if (names := release.names(*kinds)) and rng.random() < 0.4:
            return self._set_added(step, rng.choice(names))
        return self._change(step, release)

    def _some(self, names: list[str], step: Step) -> dict[str, int]:
        """Returns values for some of the names, which the step then needs."""
        values = {name: self._random.randrange(100, 1000) for name in names if self._random.random() < 0.3}
        step.needs += values
        return values

    def _insert(self, step: Step, release: Release) -> Step:
        parts = [{"label": label, **self._some(release.names("detail"), step)} for label in range(2)]
        row = {"stamp": 0, "status": "status0", "size": 1, "parts": parts, **self._some(release.names("field"), step)}
        step.model.items[step.key] = row

        module = release.module
        typed = {"status": module.Status.status0, "parts": [module.Part(**release.keywords(part)) for part in parts]}
        step.command, step.arguments = "insert", {"item": module.Item(**release.keywords(row | typed))}
        return step

    def _move(self, step: Step) -> Step:
        source = self._random.choice(sorted(step.model.items))
        row = step.model.items[step.key] = step.model.items.pop(source)
        names = [name for record in (row, *row["parts"]) for name in record]
        step.needs += self._needs_of_row(source) + [name for name in names if name.startswith(RETIRABLE)]
        step.command, step.arguments = "move", {"source": source}
        return step

    def _set_added(self, step: Step, name: str) -> Step:
        row, value = step.model.items[step.key], self._random.choice([number_of(name), self._steps + 1000])
        if name.startswith("field"):
            row[name] = value
        elif name.startswith("detail"):
            row["parts"][0][name] = value
        elif name.startswith("table"):
            step.model.others.setdefault(name, {})[step.key] = value
        else:
            step.model.others[name] = value
        step.command, step.arguments = f"set_{name}", {"value": value}
        step.needs.append(name)
        return step

    def _change(self, step: Step, release: Release) -> Step:
        rng, row = self._random, step.model.items[step.key]
        step.command = rng.choice(["delete", "stamp", "stamp", "rebuild", "reverse", "set_status", "set_size"])
        if step.command == "delete":
            del step.model.items[step.key]
        elif step.command == "stamp":
            extra = self._some(release.names("argument"), step)
            step.arguments = {"amount": rng.randrange(10), **extra}
            row["stamp"] = step.arguments["amount"] + sum(value - number_of(name) for name, value in extra.items())
        elif step.command == "rebuild":
            row["stamp"] = self._steps + 1
        elif step.command == "reverse":
            row["parts"].reverse()
        elif step.command == "set_status":
            row["status"] = rng.choice(["status0", "status0", *release.names("status")])
            step.arguments = {"value": release.module.Status(row["status"])}
            step.needs.append(row["status"])
        else:
            row["size"] = None if release.optional_since and rng.random() < 0.3 else rng.randrange(10)
            step.arguments = {"value": row["size"]}
            step.needs += [f"none{release.optional_since}"] if row["size"] is None else []
        return step
