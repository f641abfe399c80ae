"""Observes the first runs of each command, and names the lines that call the clock or a source of randomness."""

import dataclasses
import gc
import inspect
from collections import Counter
from contextlib import suppress
from itertools import islice
from typing import Any, Final

import msgspec

from ..._classes.definition.datastore_hints import Benefit, with_hint
from ..._classes.definition.interface import ALARM_HANDLER, Interface
from ..._classes.definition.signature import Signature
from ..._classes.host.findings import Check, Finding, Findings
from ..._classes.host.mistake_checks import CallChecks
from ..._classes.timed import Timed
from ..._context.moment import RUNNING
from ..._util.models import is_model
from ..._util.module_origins import is_application, is_standard
from .call_observer import Caller, CallObserver, ObservedCall
from .silencing import are_lines_silenced, is_field_silenced
from .sources import Advice, Source

_MAX_OBSERVED_RUNS: Final = 100
#: The limit for all runs of one command together.
_MAX_OBSERVED_CALLS: Final = 1_000_000
_LIBRARY: Final = __name__.partition(".")[0]
#: Calls within these packages serve logs, metrics, traces or an import, and do not reach the state.
_HARMLESS_PACKAGES: Final = frozenset(
    (
        "logging",
        "loguru",
        "structlog",
        "opentelemetry",
        "prometheus_client",
        "sentry_sdk",
        "statsd",
        "tqdm",
        "importlib",
    )
)
_ADVICE_BY_MODULE: Final = frozendict(uuid=Advice.ID, secrets=Advice.SECRET)
_DEPLOYING: Final = (
    "To deploy that edit to an existing cluster, raise the class's version, mark each affected command with "
    "`@command(changed=<version>)`, and stop each node gracefully, so that it replays nothing. Then run "
    "`raftify_cli verify`, because the nodes may differ already"
)


class CallCheck(CallChecks):
    """Observes the commands, alarm handlers and activation methods of one class version."""

    def __init__(self, interface: Interface, findings: Findings) -> None:
        super().__init__()
        classes = [cls for _, cls, _ in interface.owners()]
        self._packages = {_package(base.__module__) for cls in classes for base in cls.__mro__}
        self.has_commands = not all(map(_is_in_library, classes))
        self._interface = interface
        self._findings = findings
        self._runs: Counter[str] = Counter()
        self._calls: Counter[str] = Counter()

        #: The method that is being observed.
        self._name = ""
        self._is_activation = False
        self._observer: CallObserver | None = None

    def begin_command(self, command: Signature) -> None:
        if not _is_in_library(command.function):
            self._start(command.where, is_activation=False)
        elif command.function is Timed.pass_time.function:
            RUNNING.before_alarm = self._before_alarm  # most time reports fire no alarm, and must not count as runs
        else:
            self.finished.add(command.where)

    def begin_activation(self, name: str) -> None:
        self._start(name, is_activation=True)

    def end(self) -> None:
        RUNNING.before_alarm = None
        observer, self._observer = self._observer, None
        if observer is None:
            return

        with suppress(Exception):  # it must not become the outcome of a command
            calls = observer.stop()
            self._findings.add(filter(None, map(self._finding, calls)))

        self._runs[self._name] += 1
        self._calls[self._name] = _MAX_OBSERVED_CALLS - observer.calls_left
        if self._runs[self._name] >= _MAX_OBSERVED_RUNS or observer.calls_left <= 0:
            self.finished.add(self._name)

    def _before_alarm(self, owner: Timed) -> None:
        """Called with the first alarm of a time report, whose handlers count as one run."""
        RUNNING.before_alarm = None
        if not _is_in_library(owner.on_alarm):
            self._start(f"{type(owner).__name__}.{ALARM_HANDLER}", is_activation=False)

    def _start(self, name: str, *, is_activation: bool) -> None:
        if name in self.finished:
            return

        self._name, self._is_activation = name, is_activation
        with suppress(Exception):  # an audit hook may forbid monitoring
            self._observer = CallObserver(_MAX_OBSERVED_CALLS - self._calls[name])
            self._observer.start()

    def _finding(self, call: ObservedCall) -> Finding | None:
        """Names the innermost line of the application. A comment on any of its lines in the stack silences it."""
        own_callers = [caller for caller in call.callers if self._is_own(caller)]
        if not own_callers or any(map(_is_harmless, call.callers)):
            return None

        caller = own_callers[0]
        name, advice = _public_source(call)
        if advice is Advice.HASH and caller is not call.callers[0]:
            return None  # a library hashes strings for its caches
        if any(map(_is_line_silenced, own_callers)) or _is_factory_silenced(call):
            return None

        place = f"{caller.code.co_filename}:{_lines(caller)[0]}"
        problem = f"{place}: {self._name} calls {name}(){_library_between(call, caller)}, which has another result on each node and after each restart"
        text = advice.value
        if not self._is_activation:
            text = f"{text}. {_DEPLOYING}"
        if not self._is_activation and advice is not Advice.HASH:
            text = with_hint(text, Benefit.ANY_CODE, self._interface)
        return Finding(Check.CALL, place, problem, text, "that line")

    def _is_own(self, caller: Caller) -> bool:
        file = caller.globals.get("__file__")
        is_generated = file is not None and caller.code.co_filename.startswith("<")  # such as a dataclass's `__init__`
        return not is_generated and is_application(_module(caller), file, self._packages)


def _package(module: str) -> str:
    return module.partition(".")[0]


def _module(caller: Caller) -> str:
    return str(caller.globals.get("__name__"))


def _is_in_library(definition: Any) -> bool:
    return _package(getattr(definition, "__module__", None) or "") == _LIBRARY


def _is_harmless(caller: Caller) -> bool:
    """Returns whether the calls within this frame are not the command's own."""
    is_gc_callback = any(getattr(callback, "__code__", None) is caller.code for callback in gc.callbacks)
    # numpy's `RandomState(seed)` draws a random seed before it applies the given one.
    is_numpy_seeding = caller.called_class is not None and caller.called_class.__name__ == "RandomState"
    return is_gc_callback or is_numpy_seeding or _package(_module(caller)) in _HARMLESS_PACKAGES


def _public_source(call: ObservedCall) -> Source:
    """Returns the outermost function of the standard library, such as `uuid.uuid4` for `os.urandom`."""
    source = call.source
    for caller in call.callers:
        module, name = _module(caller), caller.code.co_name
        if not is_standard(_package(module), caller.code.co_filename):
            break
        if name.isidentifier() and not name.startswith("_"):
            source = Source(f"{module}.{name}", _ADVICE_BY_MODULE.get(module, source.advice))
    return source


def _library_between(call: ObservedCall, own_caller: Caller) -> str:
    """Names the package that makes the call, because the application's line does not show it."""
    for caller in reversed(call.callers[: call.callers.index(own_caller)]):
        package, file = _package(_module(caller)), caller.code.co_filename
        if not file.startswith("<") and not is_standard(package, file):
            return f" through {package}"
    return ""


def _lines(caller: Caller) -> tuple[int, int]:
    """Returns the first and the last line of the call's expression."""
    first, last, _, _ = next(islice(caller.code.co_positions(), caller.offset // 2, None))
    first = first or caller.code.co_firstlineno
    return first, last or first


def _is_line_silenced(caller: Caller) -> bool:
    return are_lines_silenced(Check.CALL, caller.code.co_filename, *_lines(caller))


def _is_factory_silenced(call: ObservedCall) -> bool:
    """Returns whether the call comes from the default factory of a field that has the comment."""
    running = [call.function, *(caller.code for caller in call.callers)]
    for cls in filter(None, (caller.called_class for caller in call.callers)):
        for name, factory in default_factories(cls).items():
            function = getattr(factory, "func", factory)  # it may be a `partial`
            is_running = factory in running or getattr(inspect.unwrap(function), "__code__", function) in running
            if (is_running or inspect.isclass(factory)) and is_field_silenced(Check.CALL, cls, name):
                return True
    return False


def default_factories(cls: Any) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    if is_model(cls):
        fields = cls.model_fields
    elif dataclasses.is_dataclass(cls):
        fields = {field.name: field for field in dataclasses.fields(cls)}
    elif issubclass(cls, msgspec.Struct):
        fields = {field.name: field for field in msgspec.structs.fields(cls)}
    return {name: field.default_factory for name, field in fields.items() if callable(field.default_factory)}
