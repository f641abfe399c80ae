"""Answers queries to a state machine written as a class. Queries are encoded as calls, like commands in the log."""

from contextlib import suppress
from typing import Any, Final

import msgspec
from msgspec import msgpack

from .._apply.query import GivenUp
from .._apply.replies import text_of
from .._capacity.admission import Reservation
from .._capacity.object_sizes import query_memory
from .._classes.definition.class_rules import rules_of
from .._classes.definition.description import (
    Description,
    base_names,
    description_of,
    description_of_part,
    queries_of,
    query_at,
)
from .._classes.definition.erasure_plan import ERASURE_QUERY
from .._classes.definition.interface import LIBRARY, Interface
from .._classes.definition.methods import Query
from .._classes.definition.part_paths import PartMethod
from .._classes.definition.signature import OtherCaller, Signature, wrong_call
from .._classes.definition.state_id import result_prefix, unwrap_query
from .._classes.versions.copied_refusals import as_newest_refusal
from .._classes.versions.history import refused
from .._context.moment import RUNNING
from .._errors import ApplyError, Refused, apply_error
from .._formats import ADMIN_PREFIX
from .._model.call_format import EncodedCall, read_call, split_expected
from .._model.isolation import Ended
from .dispatch import resolve
from .view import MachineView, QuerySource

_encode: Final = msgpack.Encoder().encode


def _run_query(
    machine: MachineView,
    source: QuerySource,
    signature: Signature | PartMethod,
    arguments: bytes | msgspec.Raw,
    ended: Ended,
) -> bytes:
    """Runs a query, and calls `ended` once it no longer needs the state."""
    RUNNING.asks = True
    RUNNING.reservation = reservation = Reservation(machine.work, ended is not None)
    try:
        if len(arguments) >= machine.judged_command_size:
            reservation.grow_to(f"one call to {signature.where}", query_memory(arguments, machine.work.limit))
        answer: bytes | None
        try:
            if source is not machine:  # a query cannot change a frozen state, but the last one may have cached a value
                source.forget_strays()
                return signature.run(source.state, arguments, ended)
            answer = signature.ask(source.state, arguments, ended)
        except OtherCaller:
            answer = None
        if answer is None:
            assert isinstance(signature, Signature)  # a datastore has no parts
            answer = rules_of(source.interface.cls).answer_other_caller(signature, source.state, arguments, ended)
    except Refused as error:
        refusal = as_newest_refusal(error, machine.interfaces[max(machine.interfaces)].cls)
        refusal._include_subclass()
        if refusal is error:
            raise
        raise refusal from None
    finally:
        RUNNING.asks, RUNNING.reservation = False, None
        if reservation.held:
            reservation.share.end_turn()
    source.forget_strays()  # no command runs until the result is ready
    return answer


def answer_local_query(
    machine: MachineView,
    interface: Interface,
    signature: Signature | PartMethod,
    arguments: bytes,
    ended: Ended,
    frozen: Any,
) -> bytes | None:
    """Runs this node's own call of a query of that interface, or returns None if another version has become active.
    Exceptions from the query are raised in the form that a client would receive.
    """
    source = frozen or machine
    if source.interface is not interface:
        return None
    try:
        return _run_query(machine, source, signature, arguments, ended)
    except Refused as error:
        raise apply_error(error.to_text(), committed=False) from None
    except Exception as error:
        if not isinstance(error, GivenUp):
            machine.node_host.report_query_error(error)
        raise ApplyError(text_of(error), committed=False) from error


def answer_query(
    machine: MachineView, source: QuerySource, data: bytes, ended: Ended, is_wrapped: bool = False
) -> bytes:
    """Answers a query. Any exception is sent to the caller."""
    if not is_wrapped and (wrapped := unwrap_query(data)) is not None:
        prefix = result_prefix(source.state.raft, machine.node_host.repair_index())
        return prefix + answer_query(machine, source, wrapped, ended, True)
    try:
        expected, call = split_expected(data)
        asked = read_call(call)
    except (ValueError, RecursionError, msgspec.MsgspecError) as error:
        if not is_wrapped and data.startswith(ADMIN_PREFIX):  # the engine checks the role only for the first bytes
            return machine.node_host.answer_admin_query(source, data)
        raise wrong_call(f"a query must be encoded as [class, version, query, arguments]: {error}") from None
    interface = source.interface
    if not source.has_begun:
        raise Refused(f"{interface.name} has no state yet; retry the query", code="raftify.no_state")
    if asked.cls == LIBRARY:
        if asked.name == ERASURE_QUERY:
            return _encode(machine.erasure_plan(source.admin_source().retired))
        if asked.name != "interface":
            raise wrong_call(f"the library has no query {asked.name!r}; available queries: {ERASURE_QUERY}, interface")
        return _encode(_description(machine, bytes(asked.path)))
    if path := bytes(asked.path):
        key = "query", path, asked.name, asked.cls, asked.version
        if (method := machine.part_methods.get(key)) is None:
            machine.part_methods.keep(key, method := _of_part(machine, asked), len(path))
        if expected:
            machine.versions.check_result_fields(f"{method.target.name}.{asked.name}", method.signature, expected)
        return _run_query(machine, source, method, asked.arguments, ended)
    if asked.cls != interface.name and asked.cls not in base_names(interface.cls):
        raise wrong_call(f"the state machine of this cluster is {interface.name}, but the query is for {asked.cls}")
    return _run_query(machine, source, _signature(machine, interface, asked), asked.arguments, ended)


def _description(machine: MachineView, path: bytes) -> Description:
    def describe(interface: Interface) -> Description:
        return description_of_part(interface, resolve(interface, path).part) if path else description_of(interface)

    description = describe(machine.interface)
    description.format = machine.active_format()
    description.obstacle = machine.activation.obstacle_to_next_version()
    description.zone_format = machine.activation.zone_format_of_next_version()
    description.replaces_times = machine.activation.next_version_replaces_times()
    description.is_rehearsed = machine.activation.is_next_version_rehearsed()
    active = {method.name for method in description.methods}
    for version in range(description.version + 1, max(machine.interfaces) + 1):
        with suppress(Refused):  # that version lacks the part
            for method in describe(machine.interfaces[version]).methods:
                if method.name not in active:
                    description.later_methods.setdefault(method.name, version)
    return description


def _of_part(machine: MachineView, asked: EncodedCall) -> PartMethod:
    """Looks up the query of a part. Parts have no versions of their own, so the node validates the arguments and the
    caller validates the result.
    """
    target = resolve(machine.interface, asked.path)
    part = target.part
    if asked.cls != part.kind and asked.cls not in base_names(part.cls):
        raise wrong_call(f"{part.where} is {part.text}, but the query is for {asked.cls}")
    query = getattr(part.cls, asked.name, None)
    if not isinstance(query, Query):
        raise wrong_call(f"{asked.cls} has no query {asked.name!r} on this node")
    active = machine.interface.version
    signature = query_at(query, active)
    if signature is None or (asked.version > active and asked.version in signature.marks):
        needed = max(asked.version, query.since or 0)
        raise refused(f"{part.kind}.{asked.name} needs version {needed}, but version {active} is active", active)
    return machine.of_part(target, signature, None)


def _signature(machine: MachineView, interface: Interface, asked: EncodedCall) -> Signature:
    """Returns the query's signature in the active version. Raises if this node can tell that the caller expects a
    different signature.
    """
    mine = queries_of(interface).get(asked.name)
    if asked.cls != interface.name:
        asked = msgspec.structs.replace(asked, version=interface.version)  # a base class lacks the root class's version
    meant = machine.interfaces.get(asked.version)
    its = queries_of(meant).get(asked.name) if meant is not None else None
    where, in_force = f"{interface.name}.{asked.name}", interface.version
    if mine is not None and (asked.version == in_force or (its is not None and its.text == mine.text)):
        return mine
    if mine is not None and its is not None and its.declared is mine.declared and asked.version < in_force:
        return mine  # it has only gained optional arguments and fields
    if (
        mine is not None
        and meant is None
        and machine.versions.queries_since.get(asked.name, 0) <= asked.version < in_force
    ):
        return mine  # an old version that this node no longer has; the types are still checked
    if mine is None and asked.version == in_force and not isinstance(getattr(interface.cls, asked.name, None), Query):
        have = ", ".join(queries_of(interface)) or "none"
        raise rules_of(interface.cls).unknown_query(interface.name, asked.name, have)
    raise refused(f"{where} was called with version {asked.version}, but version {in_force} is active", in_force)
