"""Encodes and decodes the arguments and result of a command or query. Every argument is always sent, by name."""

from __future__ import annotations

import copy
import functools
import inspect
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

import msgspec
from msgspec import msgpack

from .._errors import InvalidArgument, Refused
from .._ffi.logs import raft_log
from .._util.canonical import ordered
from .codec.additions import Addition, Default, NotDefault, added, fill, split_marker, strip
from .codec.annotations import kind_at, look
from .codec.compare import identical, loss
from .codec.validation import check_shape
from .codec.values import Codec, answering, has_offsets, is_exact
from .context import RUNNING

_encode: Final = msgpack.Encoder().encode
_NONE: Final = _encode(None)
_values_of: Final = msgspec.structs.astuple
_Parameter: Final = inspect.Parameter
_SUPPORTED_PARAMETER_KINDS: Final = (
    _Parameter.POSITIONAL_ONLY,
    _Parameter.POSITIONAL_OR_KEYWORD,
    _Parameter.KEYWORD_ONLY,
)
#: How many calls of a query are checked for changes to the state.
_MAX_CHECKED_CALLS: Final = 100
#: The types of fields that grow and shrink in place.
_RESIZABLE_TYPES: Final = frozenset((dict, list, set))


class Signature:
    """The signature of a command or query. It is built when the class is defined, and raises `TypeError` if the method
    cannot be called remotely.
    """

    def __init__(self, where: str, function: Callable[..., Any], hints: Mapping[str, Any]) -> None:
        self.where = where
        self.function = function
        #: Whether the command is accepted above the state quota, or a function that decides it for each call.
        self.frees_space: bool | Callable[..., object] = False
        if (
            inspect.iscoroutinefunction(function)
            or inspect.isasyncgenfunction(function)
            or inspect.isgeneratorfunction(function)
        ):
            raise TypeError(
                f"{where} must not be {'a generator' if inspect.isgeneratorfunction(function) else 'async'}, because "
                "other calls could see a partly updated state; make it a regular method, and await any I/O before or "
                "after the call"
            )
        self._signature = inspect.signature(function)
        _, *parameters = self._signature.parameters.values()
        for one in parameters:
            if one.kind not in _SUPPORTED_PARAMETER_KINDS:
                raise TypeError(
                    f"{where}: {one} is not supported, because arguments are sent by name; declare each parameter, or "
                    "accept a list or a dict"
                )
            if one.name not in hints:
                raise TypeError(f"{where}: {one.name} needs a type annotation, which determines how it is serialized")
        if "return" not in hints:
            raise TypeError(f"{where}: a return annotation is required; write `-> None` if the method returns nothing")
        markers = {one.name: split_marker(hints[one.name]) for one in parameters}
        hints = {**hints, **{name: annotation for name, (annotation, _) in markers.items()}}
        #: The type information of each parameter.
        self.kinds = kinds = {one.name: look_at(f"{where}: {one.name}", hints[one.name]) for one in parameters}
        for one in parameters:
            if one.default is not _Parameter.empty:
                _check_default(f"{where}: {one}", one.default, hints[one.name])
        result = look_at(f"{where}: return type", hints["return"])
        additions: list[Addition] = []
        for one in parameters:
            annotation, marker = markers[one.name]
            if marker is None:
                additions += [inner.below(("key", one.name)) for inner in kinds[one.name].additions]
            else:
                factory = None if one.default is one.empty else functools.partial(copy.copy, one.default)
                inner = kinds[one.name].additions
                additions += added(f"{where}({one.name})", one.name, marker.version, annotation, factory, inner)
        #: The arguments, and the dataclass fields within them, that are marked with `Since`, oldest first.
        self.additions = sorted(additions, key=lambda one: one.version)
        #: The versions that added something to the arguments or the result.
        self.marks = {one.version for one in (*additions, *result.additions)}
        #: The signature as declared. `at` and `accepting` return copies of it.
        self.declared = self
        self._at: dict[int, Signature] = {}
        #: The class version of such a copy, and the defaults that it adds to each call.
        self._version: int | None = None
        self._defaults: tuple[Default, ...] = ()
        self.result_kind = result
        #: The `inspect.Parameter` objects, by name.
        self.parameters = {one.name: one for one in parameters}
        self._describe()
        #: Whether every parameter is positional-or-keyword. With keyword-only parameters among the others, msgspec's
        #: constructor would accept arguments that Python rejects.
        self._plain = all(one.kind is _Parameter.POSITIONAL_OR_KEYWORD for one in parameters)
        self._named = [one.name for one in parameters if one.kind is _Parameter.KEYWORD_ONLY]
        self._arguments = msgspec.defstruct(
            "Arguments", [(name, kind.annotation) for name, kind in kinds.items()], forbid_unknown_fields=True
        )
        if self._plain:
            self._call = msgspec.defstruct("Call", [_with_default(one, hints[one.name]) for one in parameters])
        self._decode = msgpack.Decoder(self._arguments).decode
        #: Whether the codec may accept arguments that are encoded differently than Python would encode them.
        self._exactly = any(kind.loose or kind.dates for kind in kinds.values())
        #: Whether the decoded arguments may differ even if they are encoded as Python would encode them.
        self._closely = any(kind.sparse or kind.dates for kind in kinds.values())
        #: The positions of the arguments that decoding could change. All others are plain scalars.
        self._compared = [number for number, kind in enumerate(kinds.values()) if not kind.scalar]
        self._dates = any(kind.dates for kind in kinds.values())
        self._unassigned = any(kind.unassigned for kind in kinds.values())
        self._answer = answering(result)
        self._may_return_none = type(None) in result.exact
        #: Decodes a result.
        self.result = Codec(result).read_result
        #: How many more calls are checked for state changes when it runs as a query.
        self._looks_left = _MAX_CHECKED_CALLS

    def _describe(self) -> None:
        named = [f"{name}: {kind.text}" for name, kind in self.kinds.items()]
        self.result_text = result = self.result_kind.text
        #: The signature as text, which nodes compare. Arguments are sent by name, so their order does not matter.
        self.text = f"({', '.join(sorted(named))}) -> {result}"
        #: The method as shown in messages.
        self._shown = f"{self.where}({', '.join(named)}) -> {result}"

    # ---- versions ----------------------------------------------------------------------------------------------------

    def at(self, version: int) -> Signature:
        """Returns the signature in a class version, without the arguments and dataclass fields that were added later."""
        if version >= max(self.marks, default=0):
            return self
        if version not in self._at:
            hidden = [one for one in self.additions if one.version > version]
            older = self.accepting([one.default for one in hidden])
            older._version = version
            absent = {one.name for one in hidden if not one.default.path}
            older.kinds = {name: kind_at(kind, version) for name, kind in self.kinds.items() if name not in absent}
            older.parameters = {name: self.parameters[name] for name in older.kinds}
            older.result_kind = kind_at(self.result_kind, version)
            older._describe()
            if older.result_kind.hidden:
                older._answer = functools.partial(_older_answer, self._answer, older.result_kind.hidden)
            self._at[version] = older
        return self._at[version]

    def accepting(self, defaults: Iterable[Default]) -> Signature:
        """Returns a signature that also runs the calls of older callers, which lack these arguments and fields."""
        if not (defaults := tuple(defaults)):
            return self
        other = copy.copy(self)
        vars(other).pop("ask", None)  # it may be bound to this signature
        other._defaults = (*defaults, *self._defaults)
        return other

    def for_queries(self, version: int) -> Signature:
        """Like `at`, but also runs the queries of older callers."""
        if -version not in self._at:
            self._at[-version] = self.at(version).accepting(
                one.default for one in self.additions if one.version <= version
            )
        return self._at[-version]

    def write_oldest(self, arguments: tuple[Any, ...], named: dict[str, Any], version: int) -> tuple[int, bytes]:
        """Encodes a call in the oldest version, from `version` on, that can express it. Returns that version too."""
        data = self.declared.write(arguments, named)
        while hidden := [one for one in self.additions if one.version > version]:
            try:
                return version, strip(data, hidden, only_defaults=True)
            except NotDefault as error:
                version = error.addition.version
        return version, data

    # ---- calls -------------------------------------------------------------------------------------------------------

    def write(self, arguments: tuple[Any, ...], named: dict[str, Any]) -> bytes:
        """Encodes the arguments of a call. Raises `InvalidArgument` for invalid ones, and `Refused` for ones that need a
        later version, before anything is sent.
        """
        if self._version is not None:
            return self._write_older(arguments, named, self._version)
        try:
            if self._plain:
                call = self._call(*arguments, **named)
            else:
                bound = self._signature.bind(None, *arguments, **named)
                bound.apply_defaults()
                call = self._arguments(*list(bound.arguments.values())[1:])
            if self._compared:
                return self._write_compared(call)
            data = _encode(call)
            self._decode(data)
        except (TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError) as error:
            hint = ""
            if "timeout" in named and "timeout" not in self.kinds:
                hint = f"; to set a timeout, write within({named['timeout']!r}).call(…)"
            raise InvalidArgument(f"{self._shown}: {error}{hint}") from None
        return data

    def _write_older(self, arguments: tuple[Any, ...], named: dict[str, Any], active: int) -> bytes:
        data = self.declared.write(arguments, named)
        try:
            return strip(data, [one for one in self.additions if one.version > active], only_defaults=True)
        except NotDefault as error:
            raise Refused(
                f"{self.where}: {error.addition.name} was added in version {error.addition.version}, but version "
                f"{active} is active; leave it at its default, or run `raftify_cli version set ADDR {active + 1}` once "
                "every member has the new code",
                code="raftify.version",
                data={"version": active},
            ).of_the_library() from None

    def _write_compared(self, call: Any) -> bytes:
        """Encodes the arguments, and raises if one of them would lose data on its way to the nodes."""
        # `ordered` also writes the defaults that a dataclass does not hold itself. The nodes require every field.
        data = _encode(ordered(call, offsets=True)) if self._unassigned else self._encode(call)
        read = self._decode(data)
        sent, received = _values_of(call), _values_of(read)
        for number in self._compared:
            if not identical(sent[number], received[number]):
                break
        else:
            return data
        for (name, kind), value, decoded in zip(self.kinds.items(), sent, received):
            if lost := loss(value, decoded):
                hint = (
                    "; __post_init__ runs again on each node and must leave the fields unchanged" if kind.hooks else ""
                )
                raise TypeError(f"{name} contains {lost}{hint}")
        return _encode(ordered(read, offsets=True)) if self._exactly else data

    def _encode(self, call: Any) -> bytes:
        return _encode(ordered(call, offsets=True) if self._dates and has_offsets(call) else call)

    def values(self, data: msgspec.Raw) -> tuple[Any, ...]:
        """Decodes the arguments of a call. Raises `ValueError` if the codec accepts several encodings of them."""
        if self._exactly:
            raise ValueError(f"the arguments of {self.where} have more than one possible encoding")
        return _values_of(self._decode(data))

    def run(
        self, state: object, data: bytes | memoryview | msgspec.Raw, ended: Callable[[], None] | None = None
    ) -> bytes:
        """Runs the method on a node and returns its encoded result. The types are checked again, because the caller is
        not trusted. `ended` is called after the method returns and before the result is encoded.
        """
        try:
            if self._defaults:
                data = fill(data, self._defaults, self._version)
            read = self._decode(data)
            if self._exactly:
                again = self._encode(read) if self._dates and is_exact(state) else _encode(read)
                if self._closely or bytes(data) != again:
                    check_shape(data, read, again)
                    if not is_exact(state):
                        read = self._decode(again)  # converts times to UTC, and reapplies `__post_init__`
        except (ValueError, RecursionError, msgspec.MsgspecError) as error:
            raise Refused(f"{self._shown}: {error}", code="raftify.wrong_call") from None
        arguments = _values_of(read)
        if self._named:
            split = len(arguments) - len(self._named)
            value = self.function(state, *arguments[:split], **dict(zip(self._named, arguments[split:])))
        else:
            value = self.function(state, *arguments)
        if ended is not None:
            ended()
        if value is None and self._may_return_none:
            return _NONE
        try:
            return self._answer(value, state)
        except (AttributeError, TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError) as error:
            raise TypeError(
                f"{self.where} was applied, but its return value ({type(value).__name__}) does not match its return "
                f"annotation: {error}"
            ) from None

    def test(self, condition: Callable[..., object], state: object, data: bytes | msgspec.Raw) -> bool:
        """Calls `condition` in place of the method, with the same arguments."""
        probe = copy.copy(self)
        probe.function, probe._answer = condition, lambda value, _: b"true" if value else b""
        return probe.run(state, data) == b"true"

    def ask(
        self, state: object, data: bytes | memoryview | msgspec.Raw, ended: Callable[[], None] | None = None
    ) -> bytes:
        """Runs the method as a query, and logs an error if it changes the state, which would affect only this node. The
        check costs more than most queries, so only the first calls are checked.
        """
        self._looks_left -= 1
        if self._looks_left <= 0:
            self.ask = self.run  # type: ignore[method-assign]
        before = [(name, one, _size(one)) for name, one in list(vars(state).items())]
        answer = self.run(state, data, ended)
        now = vars(state)
        changed = [name for name, one, size in before if now.get(name) is not one or _size(one) != size]
        if changed:
            self.ask = self.run  # type: ignore[method-assign]
            raft_log.error(
                "%s is a query, but it changed %s on this node only, so the nodes have diverged; mark it with @command",
                self.where, ", ".join(changed), extra={"node_id": None, "term": None},
            )  # fmt: skip
        return answer


def _older_answer(answer: Callable[..., bytes], hidden: Iterable[Addition], value: Any, state: Any) -> bytes:
    """Encodes a result without the fields that the active version lacks."""
    drafts, RUNNING.drafts = RUNNING.drafts, None  # the result is compared with its decoded copy, which has no drafts
    try:
        return strip(answer(value, state), hidden)
    finally:
        RUNNING.drafts = drafts


def _size(field: Any) -> int:
    """Returns the length of a field that is a collection, otherwise 0."""
    return len(field) if type(field) in _RESIZABLE_TYPES else 0


def _check_default(where: str, default: object, annotation: Any) -> None:
    """Raises `TypeError` if a default does not match its parameter's type, because the first call that omits the
    argument would fail.
    """
    try:
        msgpack.decode(_encode(default), type=annotation)
    except (TypeError, ValueError, OverflowError, msgspec.MsgspecError) as error:
        raise TypeError(f"{where}: the default value does not match the annotation: {error}") from None


def look_at(where: str, annotation: Any) -> Any:
    try:
        return look(annotation)
    except TypeError as error:
        raise TypeError(f"{where}: {error}") from None


def _with_default(parameter: inspect.Parameter, annotation: Any) -> Any:
    if parameter.default is _Parameter.empty:
        return parameter.name, annotation
    default = parameter.default
    return parameter.name, annotation, msgspec.field(default_factory=lambda: default)
