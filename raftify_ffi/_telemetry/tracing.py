"""OpenTelemetry spans for proposals.

One span lasts from the call until the command has been applied and has its result. A child span covers `apply` on the
proposing node.

Tracing is enabled only if the application set up OpenTelemetry before starting the node or client. The propose methods
are then replaced on the instance, and the applier calls `apply` through `ApplySpans`. Other applications pay no
overhead, and never import OpenTelemetry.
"""

import inspect
import sys
import time
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from functools import wraps
from typing import Any, Final

from .._model.call_format import name_of_call
from .._model.store_requests import ENTRY

Attributes = Mapping[str, str | int]

_BYTES_TYPES: Final = (bytes, bytearray, memoryview)


def is_tracing() -> bool:
    """Whether the application has set an OpenTelemetry provider. Without one, spans would be discarded."""
    api = sys.modules.get("opentelemetry.trace")
    return api is not None and not isinstance(api.get_tracer_provider(), api.ProxyTracerProvider)


def trace_proposals(
    proposer: object, caller: object, attributes: Attributes, *, applies: bool = False
) -> ApplySpans | None:
    """Wraps the propose methods of a node or client and of its `Caller` in spans, if tracing is enabled.

    If the proposer is a node (`applies`), returns the object that creates the spans for `apply`.
    """
    if not is_tracing():
        return None
    api = sys.modules["opentelemetry.trace"]
    spans = ApplySpans(api, attributes) if applies else None
    tracer = api.get_tracer("raftify_ffi")
    for owner, name in ((proposer, "propose"), (proposer, "propose_many"), (caller, "propose")):
        # Wrap the class's method to avoid wrapping twice: this runs again when a failed start is retried.
        propose = getattr(type(owner), name).__get__(owner)
        vars(owner)[name] = _traced(tracer, api.SpanKind.CLIENT, propose, attributes, spans)
    return spans


def _traced(
    tracer: Any, kind: Any, propose: Callable[..., Awaitable[Any]], attributes: Attributes, spans: ApplySpans | None
) -> Callable[..., Awaitable[Any]]:
    @wraps(propose)
    async def traced(*args: Any, **kwargs: Any) -> Any:
        command = args[0] if args else None
        with tracer.start_as_current_span(f"raftify {_name(command)}", kind=kind, attributes=attributes) as span:
            if spans is None or command is None:
                return await propose(*args, **kwargs)
            one = propose.__name__ != "propose_many" or isinstance(command, _BYTES_TYPES)
            commands = [command] if one else list(command)  # `propose_many` takes an iterator, too
            proposal = spans.expect(commands, span)
            try:
                return await propose(command if one else commands, *args[1:], **kwargs)
            finally:
                spans.forget(proposal)

    return traced


def _name(command: object) -> str:
    """Returns the command's name if it belongs to a `Replicated` class, and "propose" otherwise."""
    return name_of_call(command, "propose") if isinstance(command, bytes) else "propose"


class _Proposal:
    """The commands of one call, and a single `apply` span that covers them all."""

    __slots__ = ("applying", "call", "commands", "left")

    def __init__(self, commands: list[bytes], call: Any) -> None:
        self.commands = commands
        #: The number of commands that are not applied yet.
        self.left = len(commands)
        #: The span of the call.
        self.call = call
        #: The `apply` span, while it is open.
        self.applying: Any = None

    def end(self) -> None:
        span, self.applying = self.applying, None
        if span is not None:
            span.end()


class ApplySpans:
    """Creates the `apply` spans for one node's proposals, which come from any thread and are applied on the home
    loop.
    """

    def __init__(self, api: Any, attributes: Attributes) -> None:
        self._api = api
        self._tracer: Final = api.get_tracer("raftify_ffi")
        self._attributes = attributes
        #: Pending proposals, keyed by command. Identical commands are applied in the order they were proposed.
        self._under_way: dict[bytes, deque[_Proposal]] = {}

    def expect(self, commands: list[Any], call: Any) -> _Proposal:
        """Registers commands that are about to be proposed within the span `call`."""
        proposal = _Proposal([bytes(command) for command in commands if isinstance(command, _BYTES_TYPES)], call)
        for command in proposal.commands:
            self._under_way.setdefault(command, deque()).append(proposal)
        return proposal

    def forget(self, proposal: _Proposal) -> None:
        """Unregisters a proposal whose caller has its result or has stopped waiting."""
        if proposal.left:
            for command in proposal.commands:
                waiting = self._under_way.get(command)
                if waiting and proposal in waiting:
                    waiting.remove(proposal)
                self._drop(command)
        proposal.end()

    def _take(self, command: bytes) -> _Proposal | None:
        waiting = self._under_way.get(command)
        if not waiting:
            return None
        proposal = waiting.popleft()
        self._drop(command)
        return proposal

    def _drop(self, command: bytes) -> None:
        if not self._under_way.get(command, True):
            self._under_way.pop(command, None)

    def around(self, apply: Callable[[bytes], Any], table: bytes, setup_s: float) -> Callable[[bytes], Any]:
        """Wraps `apply` in spans. The wrapper must be called once for each entry of `table`, in order.

        Each span includes `setup_s`, the time that the store took to begin the batch. SQL does all its work there.
        """
        entries = ENTRY.iter_unpack(table)

        def traced(command: bytes) -> Any:
            # A command without a token was proposed on another node.
            proposal = self._take(command) if next(entries)[-1] else None
            return apply(command) if proposal is None else self._apply(apply, command, proposal, setup_s)

        return traced

    def _apply(self, apply: Callable[[bytes], Any], command: bytes, proposal: _Proposal, setup_s: float) -> Any:
        proposal.left -= 1
        if proposal.applying is None:
            within = self._api.set_span_in_context(proposal.call)
            proposal.applying = self._tracer.start_span(
                "raftify apply", within, attributes=self._attributes, start_time=time.time_ns() - int(setup_s * 1e9)
            )
        span, result = proposal.applying, None
        try:
            with self._api.use_span(span):
                result = apply(command)
            if inspect.isawaitable(result):
                result = self._awaited(result, proposal, span)
        finally:
            if not proposal.left and not inspect.iscoroutine(result):
                proposal.end()
        return result

    async def _awaited(self, result: Awaitable[Any], proposal: _Proposal, span: Any) -> Any:
        """Awaits an async `apply` within its span."""
        try:
            with self._api.use_span(span):
                return await result
        finally:
            if not proposal.left:
                proposal.end()
