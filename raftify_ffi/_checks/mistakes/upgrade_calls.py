"""Finds what makes the result of a datastore's `upgrade` depend on the node, or on the time at which it runs."""

from collections.abc import Iterator
from datetime import date
from itertools import islice
from typing import Any, Final

from ..._classes.definition.interface import Interface
from ..._classes.host.findings import Finding, Findings
from ..._classes.host.mistake_checks import MistakeChecks
from ..._util.models import is_model
from ..._values.codec.validation import contents
from .call_observer import ObservedCall
from .calls import CallCheck, default_factories

#: An `upgrade` reads these to log how long it takes. If it stores a reading, two runs have different results.
_STOPWATCHES: Final = ("time.monotonic", "time.perf_counter", "time.process_time", "time.thread_time")
_SAMPLED_ROWS: Final = 1000


class _UpgradeCallCheck(CallCheck):
    def _finding(self, call: ObservedCall) -> Finding | None:
        return None if call.source.name.startswith(_STOPWATCHES) else super()._finding(call)


class UpgradeCalls(MistakeChecks):
    """Observes the activations of a machine that has no node."""

    def __init__(self) -> None:
        self.problems: list[str] = []
        self._calls = Findings(lambda finding: self.problems.append(finding.problem))

    def call_checks(self, interface: Interface) -> CallCheck:
        return _UpgradeCallCheck(interface, self._calls)

    def check_dates(self, old: Interface, new: Interface, state: Any) -> None:
        """pydantic and msgspec call a factory from C, which the observer does not see. Comparing two runs finds the other
        clocks there, but they agree on the date until midnight.
        """
        today = date.today()
        earlier = {name for _, name in _dated_fields(old)}
        for cls, name in _dated_fields(new):
            records = [] if name in earlier else list(_sampled_records(new, state, cls))
            is_given = is_model(cls) and all(name in one.model_fields_set for one in records)
            if records and not is_given and all(getattr(one, name) == today for one in records):
                self.problems.append(f"{cls.__name__}.{name} gets its value from date.today()")


def _dated_fields(interface: Interface) -> list[tuple[type[Any], str]]:
    classes = dict.fromkeys(cls for kind in interface.layout.fields.values() for _, cls in kind.classes)
    factories = [(cls, name, factory) for cls in classes for name, factory in default_factories(cls).items()]
    return [(cls, name) for cls, name, factory in factories if factory == date.today]


def _sampled_records(interface: Interface, state: Any, cls: type[Any]) -> Iterator[Any]:
    for name in interface.layout.fields:
        value = getattr(state, name)
        sample = list(islice(value.values(), _SAMPLED_ROWS)) if name in interface.layout.tables else [value]
        yield from (one for kind, found in contents(sample) if kind is cls for one in found)
