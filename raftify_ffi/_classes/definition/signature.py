"""The signature of a command or query in one class version: it encodes calls, runs them, and decodes their results."""

import copy
import dataclasses
import functools
import inspect
import traceback
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

import msgspec
from msgspec import msgpack

from ..._context.moment import RUNNING, replays_format_before
from ..._errors import OTHER_RELEASE, InvalidArgument, Refused
from ..._formats import ZONED_CALL_FORMAT
from ..._util import introspect
from ..._util.blame import blame
from ..._util.large_values import SMALL_SIZE, check_room
from ..._values.codec.coders import decoder, encoder
from ..._values.codec.complete import CompletenessCheck
from ..._values.codec.result_encoder import ResultEncoder
from ..._values.codec.value_codec import Codec
from ..._values.codec.zoned_decoder import result_decoder
from ..._values.codec.zones import without_zones
from ..._values.constraints.declared import Scope
from ..._values.types.added_values import AddedValue, find_value
from ..._values.types.additions import Addition, Default, NotDefault, added, fill, split_marker, strip
from ..._values.types.annotations import Kind, OlderKinds, analyze_type, since_beside_stored_as
from ..._values.types.renamed_types import renamed_field_in
from ..._values.types.stored_as import check_distinct
from .arguments import Arguments
from .checked_arguments import BEFORE_LOG, CheckedArguments, arguments_for
from .query_check import QueryCheck
from .renamed_arguments import with_stored_names
from .zoned_calls import marked, plain_arguments, unmarked

_encode: Final = msgpack.Encoder().encode
_NONE: Final = _encode(None)
#: How many more copies of a query's result a node holds while it sends it.
_REPLY_COPIES: Final = 2
_Parameter: Final = inspect.Parameter
_SUPPORTED_PARAMETER_KINDS: Final = (
    _Parameter.POSITIONAL_ONLY,
    _Parameter.POSITIONAL_OR_KEYWORD,
    _Parameter.KEYWORD_ONLY,
)


class ArgumentsOutOfMemory(MemoryError):
    """The arguments of a command could not be decoded, so it has not run. The original error is its cause."""

    def __init__(self, signature: Signature) -> None:
        super().__init__()
        self.signature = signature


class OtherCaller(Exception):
    """The method has not run, because its caller may have another release. Only a datastore's signatures raise this."""


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class Signature:
    """An immutable signature. `declare` builds that of the newest version, and `at` derives the others from it."""

    where: str
    #: The name in the log of the class that has the method.
    class_name: str
    function: Callable[..., Any]
    #: Whether the command is accepted above the state quota, or a function that decides it for each call.
    frees_space: bool | Callable[..., object]
    #: The parameters and their type information, by name.
    parameters: Mapping[str, inspect.Parameter]
    kinds: Mapping[str, Kind]
    #: The name under which each argument is sent.
    stored_names: Mapping[str, str]
    result_kind: Kind
    #: Decodes a result.
    result: Callable[[Any], Any]
    #: Tests whether an encoded result certainly has all the declared fields, and no others.
    is_complete_result: Callable[[Any], bool]
    #: The arguments, and the record fields within them, that are marked with `Since`, oldest first.
    additions: tuple[Addition, ...]
    #: The enum members and `Literal` values in the arguments that are marked, newest first.
    added_values: tuple[AddedValue, ...]
    #: The versions that added something to the arguments or the result.
    marks: frozenset[int]
    _arguments: Arguments
    _answer: Callable[..., bytes]
    #: For a caller that asks for time zones. None if the result has no times.
    _answer_with_zones: Callable[..., bytes] | None
    _may_return_none: bool
    _query_check: QueryCheck
    #: For a derived signature: the declared one, the class version if it is older, and the defaults added to each call.
    _origin: Signature | None = None
    _version: int | None = None
    _defaults: tuple[Default, ...] = ()

    @classmethod
    def declare(
        cls,
        where: str,
        class_name: str,
        function: Callable[..., Any],
        hints: Mapping[str, Any],
        marked_names: Mapping[str, str],
        frees_space: bool | Callable[..., object],
        scope: Scope,
    ) -> Signature:
        """Inspects a method. Raises `TypeError` if it cannot be called remotely. `marked_names` come from `StoredAs`."""
        signature = introspect.signature(function)
        _, *parameters = signature.parameters.values()
        _check_method(where, function, parameters, hints)
        markers = {one.name: split_marker(hints[one.name]) for one in parameters}
        kinds = {
            name: analyze_type_of(f"{where}: {name}", annotation, is_argument=True)
            for name, (annotation, _) in markers.items()
        }
        for one in parameters:
            if one.default is not _Parameter.empty:
                _check_default(f"{where}: {one}", one.default, kinds[one.name])
        result = analyze_type_of(f"{where}: return type", hints["return"])
        additions: list[Addition] = []
        for one in parameters:
            annotation, marker = markers[one.name]
            if marker is None:
                additions += [inner.below(("key", one.name)) for inner in kinds[one.name].additions]
            else:
                factory = None if one.default is one.empty else functools.partial(copy.copy, one.default)
                inner = kinds[one.name].additions
                additions += added(f"{where}({one.name})", one.name, marker.version, annotation, factory, inner)
        values = [
            one._replace(path=(("key", name), *one.path)) for name, kind in kinds.items() for one in kind.added_values
        ]
        try:
            arguments = arguments_for(signature, kinds, scope)
        except TypeError as error:
            raise TypeError(f"{where}: {error}") from None

        stored_names = {name: marked_names.get(name, name) for name in kinds}
        check_distinct(where, stored_names.items())
        declared = cls(
            where=where,
            class_name=class_name,
            function=function,
            frees_space=frees_space,
            parameters=frozendict({one.name: one for one in parameters}),
            kinds=frozendict(kinds),
            stored_names=frozendict(stored_names),
            result_kind=result,
            result=result_decoder(result, Codec(result)),
            is_complete_result=CompletenessCheck(result.stored).is_complete,
            additions=tuple(sorted(additions, key=lambda one: one.version)),
            added_values=tuple(sorted(values, key=lambda one: -one.version)),
            marks=frozenset([*result.marks, *(one.version for one in additions), *(one.version for one in values)]),
            _arguments=with_stored_names(arguments, kinds, stored_names),
            _answer=ResultEncoder(result).encode,
            _answer_with_zones=ResultEncoder(result, keeps_zones=True).encode if result.times else None,
            _may_return_none=type(None) in result.exact,
            _query_check=QueryCheck(where),
        )
        if additions and (renamed := declared.renamed):
            raise since_beside_stored_as(renamed)
        return declared

    @property
    def renamed(self) -> str:
        """The name of an argument or a record's field that has `StoredAs`, or `""`."""
        arguments = [f"{self.where}({name})" for name, stored in self.stored_names.items() if stored != name]
        kinds = [kind for kind in (*self.kinds.values(), self.result_kind) if kind.stored is not kind.info]
        return next(iter(arguments + [renamed_field_in(kind.stored) for kind in kinds]), "")

    @property
    def declared(self) -> Signature:
        """The signature as declared, which all versions of one method have in common."""
        return self._origin or self

    @property
    def text(self) -> str:
        """The signature as text, which nodes compare. Arguments are sent by name, so their order does not matter."""
        arguments = sorted(f"{self.stored_names[name]}: {kind.text}" for name, kind in self.kinds.items())
        return f"({', '.join(arguments)}) -> {self.result_kind.text}"

    @property
    def note(self) -> bytes:
        """What a datastore's calls say about the caller's release, in encoded form. Empty for other classes."""
        return self._arguments.note

    @property
    def _shown(self) -> str:
        """The method as shown in messages."""
        arguments = (f"{name}: {kind.declared_text}" for name, kind in self.kinds.items())
        return f"{self.where}({', '.join(arguments)}) -> {self.result_kind.declared_text}"

    # ---- versions ----------------------------------------------------------------------------------------------------

    def at(self, version: int, older: OlderKinds | None = None) -> Signature:
        """Returns the signature in a class version, without the arguments and record fields that were added later."""
        declared = self.declared
        if version >= max(self.marks, default=0):
            return declared

        older = older or OlderKinds()
        hidden = [one for one in self.additions if one.version > version]
        absent = {one.name for one in hidden if not one.default.path}
        kinds = {name: older.at(kind, version) for name, kind in declared.kinds.items() if name not in absent}
        result = older.at(declared.result_kind, version)
        answer, with_zones = declared._answer, declared._answer_with_zones
        if result.hidden:
            answer = functools.partial(_older_answer, answer, result.hidden)
            with_zones = with_zones and functools.partial(_older_answer, with_zones, result.hidden)
        return dataclasses.replace(
            declared,
            parameters=frozendict({name: declared.parameters[name] for name in kinds}),
            kinds=frozendict(kinds),
            result_kind=result,
            _answer=answer,
            _answer_with_zones=with_zones,
            _origin=declared,
            _version=version,
            _defaults=tuple(one.default for one in hidden),
        )

    def accepting(self, defaults: Iterable[Default]) -> Signature:
        """Returns a signature that also runs the calls of older callers, which lack these arguments and fields."""
        if not (defaults := tuple(defaults)):
            return self
        return dataclasses.replace(self, _origin=self.declared, _defaults=(*defaults, *self._defaults))

    def write_oldest(self, arguments: tuple[Any, ...], named: dict[str, Any], version: int) -> tuple[int, bytes]:
        """Encodes a call in the oldest version, from `version` on, that can express it. Returns that version too."""
        data = self.declared.write(arguments, named)
        while True:
            # A later version may be active, in which a model's field that is set to its default must arrive as set.
            older = self._in_version(data, version, only_unset=True)
            if isinstance(older, bytes):
                return version, older
            version = older.version

    def _in_version(self, data: bytes, version: int, only_unset: bool = False) -> bytes | Addition | AddedValue:
        """Returns the arguments as a version encodes them, or else a later addition that they use."""
        if version >= max(self.marks, default=0):
            return data
        later = [one for one in self.additions if one.version > version]
        try:
            data = strip(data, later, only_defaults=True, only_unset=only_unset)
        except NotDefault as error:
            return error.addition
        found = self._later_value(plain_arguments(data), version)
        return data if found is None else found[0]

    def _later_value(self, data: Any, version: int) -> tuple[AddedValue, str] | None:
        return find_value(data, [one for one in self.added_values if one.version > version])

    # ---- calls -------------------------------------------------------------------------------------------------------

    def write(self, arguments: tuple[Any, ...], named: dict[str, Any]) -> bytes:
        """Encodes the arguments of a call. Raises `InvalidArgument` for invalid ones, and `Refused` for ones that need a
        later version, before anything is sent.
        """
        if self._version is not None:
            return self._write_older(arguments, named, self._version)
        try:
            data = self._arguments.write(arguments, named)
        except (TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError) as error:
            hint = ""
            if "timeout" in named and "timeout" not in self.kinds:
                hint = f"; to set a timeout, write within({named['timeout']!r}).call(…)"
            raise InvalidArgument(f"{self._shown}: {error}{hint}") from None

        if self._answer_with_zones is None or replays_format_before(ZONED_CALL_FORMAT):
            return data
        return marked(data)

    def _write_older(self, arguments: tuple[Any, ...], named: dict[str, Any], active: int) -> bytes:
        older = self._in_version(self.declared.write(arguments, named), active)
        if isinstance(older, bytes):
            return older
        advice = "leave it at its default" if isinstance(older, Addition) else "pass another value"
        raise Refused(
            f"{self.where}: {older.name} was added in version {older.version}, but version {active} is active; "
            f"{advice}, or run `raftify_cli version set ADDR {active + 1}` once every member has the new code",
            code="raftify.version",
            data={"version": active},
        ).of_the_library()

    def values(self, data: msgspec.Raw) -> tuple[Any, ...]:
        """Decodes the arguments of a call. Raises `ValueError` if the codec accepts several encodings of them."""
        if self._arguments.is_ambiguous:
            raise ValueError(f"the arguments of {self.where} have more than one possible encoding")
        return self._arguments.read(data, None)

    def peek(self, data: msgspec.Raw) -> tuple[Any, ...]:
        """Decodes the arguments of a call for an estimate. Raises the decoder's exceptions."""
        return self._arguments.peek(data)

    @staticmethod
    def is_running() -> bool:
        """Returns whether this thread is within `run`. It searches the stack, so that commands pay nothing for it."""
        return any(frame.f_code is Signature.run.__code__ for frame, _ in traceback.walk_stack(inspect.currentframe()))

    def run(
        self, state: object, data: bytes | memoryview | msgspec.Raw, ended: Callable[[], None] | None = None
    ) -> bytes:
        """Runs the method on a node and returns its encoded result. `ended` is called after the method returns and
        before the result is encoded.
        """
        answer, zoned = self._answer, None
        if self._answer_with_zones is not None and (zoned := _zoned_arguments(data)) is not None:
            answer = self._answer_with_zones

        try:
            arguments = self._read_arguments(state, zoned or data, False)
        except Refused:
            # Only the calls that have zones pay for them. The caller's release may also expect a time in the result.
            if (zoned := zoned or _zoned_arguments(data)) is None:
                raise
            arguments = self._read_arguments(state, zoned, True)

        if named := self._arguments.keyword_only:
            split = len(arguments) - len(named)
            value = self.function(state, *arguments[:split], **dict(zip(named, arguments[split:])))
        else:
            value = self.function(state, *arguments)
        if ended is not None:
            ended()
        if value is None and self._may_return_none:
            return _NONE
        try:
            result = answer(value, state)
            if len(result) > SMALL_SIZE and RUNNING.asks:
                value = None
                check_room(_REPLY_COPIES * len(result))
            return result
        except MemoryError as error:
            # A node stops if it still lacks memory after the exception.
            value = result = b""
            traceback.clear_frames(error.__traceback__)
            text = f"the result of {self.where} needs more memory than this node has; return it in pages"
            raise blame(self.where, MemoryError(f"{text}, or give the nodes more memory")) from None
        except (AttributeError, TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError) as error:
            # A command's text is its outcome, so it must not change.
            subject = f"{self.where} is a query, and its" if RUNNING.asks else f"{self.where} was applied, but its"
            if RUNNING.changes is not None:
                subject = f"{self.where} was undone, because its"
            text = f"{subject} return value ({type(value).__name__}) does not match its return annotation: {error}"
            raise blame(self.where, TypeError(text)) from None

    def _read_arguments(self, state: object, data: Any, may_have_zones: bool) -> tuple[Any, ...]:
        try:
            if self._version is not None and self.added_values:
                plain = without_zones(data) if may_have_zones else data
                if found := self._later_value(plain, self._version):
                    raise ValueError(found[1])
            if self._defaults:
                data = fill(data, self._defaults, self._version)
            return self._arguments.read(data, state, may_have_zones)
        except (ValueError, RecursionError, msgspec.MsgspecError) as error:
            raise wrong_call(f"{self._shown}: {error}") from None
        except MemoryError as error:
            if RUNNING.asks:
                raise
            raise ArgumentsOutOfMemory(self) from error

    def test(self, condition: Callable[..., object], state: object, data: bytes | msgspec.Raw) -> bool:
        """Calls `condition` in place of the method, with the same arguments."""
        probe = dataclasses.replace(
            self, function=condition, _answer=lambda value, _: b"true" if value else b"", _answer_with_zones=None
        )
        return probe.run(state, data) == b"true"

    @property
    def needs_check_before_log(self) -> bool:
        return isinstance(self._arguments, CheckedArguments)

    def check_before_log(self, data: bytes | msgspec.Raw) -> None:
        """Raises `Refused` if the arguments are invalid, or break a pattern."""
        zoned = _zoned_arguments(data)
        self._read_arguments(BEFORE_LOG, data if zoned is None else zoned, zoned is not None)

    def ask(
        self, state: object, data: bytes | memoryview | msgspec.Raw, ended: Callable[[], None] | None = None
    ) -> bytes:
        """Runs the method as a query."""
        if self._query_check.calls_left > 0:
            return self._query_check.run(state, functools.partial(self.run, state, data, ended))
        return self.run(state, data, ended)


def _zoned_arguments(data: bytes | memoryview | msgspec.Raw) -> bytes | None:
    """In an older entry, the mark is an unknown argument."""
    return None if replays_format_before(ZONED_CALL_FORMAT) else unmarked(data)


def _older_answer(answer: Callable[..., bytes], hidden: Iterable[Addition], value: Any, state: Any) -> bytes:
    """Encodes a result without the fields that the active version lacks."""
    drafts, RUNNING.drafts = RUNNING.drafts, None  # the result is compared with its decoded copy, which has no drafts
    try:
        return strip(answer(value, state), hidden)
    finally:
        RUNNING.drafts = drafts


def _check_method(
    where: str, function: Callable[..., Any], parameters: list[inspect.Parameter], hints: Mapping[str, Any]
) -> None:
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


def _check_default(where: str, default: object, kind: Kind) -> None:
    """Raises `TypeError` if a default does not match its parameter's type, because the first call that omits the
    argument would fail.
    """
    try:
        decoder(kind.annotation, kind.info, is_call=True)(encoder(models=kind.models)(default))
    except (TypeError, ValueError, OverflowError, msgspec.MsgspecError) as error:
        raise TypeError(f"{where}: the default value does not match the annotation: {error}") from None


def analyze_type_of(where: str, annotation: Any, *, is_argument: bool = False) -> Kind:
    try:
        return analyze_type(annotation, is_argument=is_argument)
    except TypeError as error:
        raise TypeError(f"{where}: {error}") from None


def wrong_call(text: str) -> Refused:
    """Returns the refusal of a call that is malformed, or that does not match the class."""
    return Refused(text, code="raftify.wrong_call")


def other_release(where: str, reason: str) -> Refused:
    """Returns the refusal of a datastore's call that does not fit this node's release. `reason` starts with a verb."""
    text = (
        f"{where} was not run, because the node's release {reason}; change the call, or retry it once the caller and "
        "the nodes run the same release"
    )
    return Refused(text, code=OTHER_RELEASE).of_the_library()
