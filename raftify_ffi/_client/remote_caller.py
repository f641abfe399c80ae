"""`RemoteCaller`: typed calls from a process that has no copy of the state.

It guesses the cluster's class and version from its own code, and corrects the guess when a call is refused.
"""

import asyncio
import time
from abc import abstractmethod
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any, Final

from msgspec import DecodeError, msgpack

from .._calls.caller import Caller
from .._calls.calls import Path, check_method, check_migrated_arguments, owner_of, with_active_version
from .._calls.query_calls import late_query, question_of
from .._calls.routes import Route, Routes, call_prefix, guessed_route, root_route, suffix_of
from .._classes.definition.description import Description, describe_method
from .._classes.definition.interface import LIBRARY, Interface
from .._classes.definition.methods import Command, Method, Query
from .._classes.definition.replicated import interface_of, signature_of, versions_of
from .._errors import ApplyError, InvalidArgument, RaftError, RaftTimeout, Refused, plain_copy
from .._ffi.event_queue import Answer
from .._ffi.timeouts import Timeout
from .._model.credentials import Credentials
from .._model.watch import Plain, Question, Watch, answer_to
from .repeat import Repeat, Repeater, Schedule

#: The delay before a retry while the cluster is being bootstrapped.
_RETRY_DELAY_S: Final = 0.05
#: The error codes for a call that names the wrong class or version.
_WRONG_CLASS_CODES: Final = ("raftify.wrong_call", "raftify.version")


class RemoteCaller(Caller):
    """A `Caller` outside the cluster. Subclasses provide the transport."""

    _format_recheck_s = 1.0

    def __init__(self, credentials: Credentials | None = None) -> None:
        super().__init__(Routes(), credentials or Credentials())
        #: The last known active version of each `Replicated` class, by name.
        self.versions: dict[str, int] = {}

    @abstractmethod
    def repeat(self, command: bytes, schedule: Schedule) -> Repeat:
        """Starts to repeat an idempotent command."""

    async def repeater[T](
        self, method: Method[Any, Any, T], arguments: tuple[Any, ...], timeout: Timeout, path: Path
    ) -> Repeater[T]:
        await self.call(method, arguments, {}, timeout, path)  # a refusal corrects the route
        route = self._routes.get((method, path.data)) or (await self._first_route(method, path, timeout))[0]
        return Repeater(route, self.repeat)

    async def _query[T](
        self,
        method: Query[Any, Any, T],
        arguments: tuple[Any, ...],
        named: dict[str, Any],
        timeout: Timeout,
        path: Path | None,
    ) -> T:
        question: Question[T] = question_of(method, arguments, named, self.versions, path)
        begun = time.monotonic()
        try:
            answer = await answer_to(self.ask_in_format, question, None, self.limit(timeout))
        except RaftTimeout as error:
            raise late_query(error, method) from None
        except Refused as refusal:
            if (other := await self._ask_others(refusal, question.write(), None, self._left(timeout, begun))) is None:
                raise
            answer = other
        return question.read(answer.data)

    def watch[T](self, question: Question[T]) -> Watch[T]:
        return Watch(self.ask_any_member, question, self.default_timeout)

    async def ask_any_member(self, query: bytes, known: Answer | None, timeout: Timeout) -> Answer:
        """Like `ask_in_format`, but tries the other members if the release on the client's node cannot answer."""
        begun = time.monotonic()
        try:
            return await self.ask_in_format(query, known, timeout)
        except Refused as refusal:
            if (answer := await self._ask_others(refusal, query, known, self._left(timeout, begun))) is None:
                raise
            return answer

    async def _ask_others(
        self, refusal: Refused, query: bytes, known: Answer | None, limit: float | None
    ) -> Answer | None:
        """Returns the answer of a member with another release, if the refusal calls for one, and there is one."""
        return None

    def ask_in_format(self, query: bytes, known: Answer | None, timeout: Timeout) -> Awaitable[Answer]:
        if self._zones.concerns(query):
            return self._ask_adapted(query, known, timeout)
        return self.ask(query, known, timeout)

    async def _ask_adapted(self, query: bytes, known: Answer | None, timeout: Timeout) -> Answer:
        begun = time.monotonic()
        query = await self._zones.adapt(query, self._library_format, self.limit(timeout))
        return await self.ask(query, known, self._left(timeout, begun))

    async def _library_format(self, limit: float | None) -> int:
        try:
            return (await self._description(None, limit)).format
        except (ApplyError, DecodeError) as error:
            if isinstance(error, ApplyError) and error.retryable:
                raise
            return 0  # the call itself explains that this is the wrong cluster

    async def _description(self, path: Path | None, limit: float | None) -> Description:
        return msgpack.decode(await self.answer(_InterfaceQuery(path), limit), type=Description)

    async def _first_route(
        self, method: Method[Any, Any, Any], path: Path | None, timeout: Timeout
    ) -> tuple[Route, Timeout]:
        if path is None:
            check_method(method, "Accounts.")
        else:
            owner_of(method)
        if not isinstance(method, Command):
            raise InvalidArgument(f"{method!r}: a client can only call @command or @query methods")
        signature = signature_of(method)  # raises for a method outside of a class
        owner = owner_of(method)
        if path is not None:
            # A part's command only gains optional arguments unless it changes its name, so any version since its first
            # one will do.
            version = method.since or 1
            return self._keep(guessed_route(method, signature, owner.__raftify__.name, version, path)), timeout
        newest = interface_of(owner)
        known = versions_of(owner).get(self.versions.get(newest.name, newest.version), newest)
        # The cluster may have been upgraded since it last replied. If not, it reports which version is active.
        if method.name in known.commands:
            with suppress(Refused):  # its result has another type there
                return self._keep(root_route(method, known)), timeout
        return self._keep(root_route(method, newest)), timeout

    def _route_after_invalid_arguments(self, route: Route, error: InvalidArgument, learned: set[str]) -> Route:
        if route.interface is None:
            raise plain_copy(error)  # this frame must not hold the error that it raises
        newest = interface_of(owner_of(route.method))
        if route.interface is newest or "version" in learned:
            check_migrated_arguments(error, route.method, route.interface)
            raise with_active_version(error, route.interface, newest.version) from None
        return root_route(route.method, newest)  # the cluster may have been upgraded

    async def _route_after_refusal(
        self, route: Route, refusal: Refused, limit: float | None, learned: set[str]
    ) -> Route | None:
        if (active := _active_version(route, refusal)) is not None:
            learned.add("version")
            self.versions[active.name] = active.version
            self._routes.clear()
            return root_route(route.method, active)
        if refusal.code in _WRONG_CLASS_CODES and "class" not in learned:
            learned.add("class")
            return await self._inherited_route(route, limit)
        if refusal.code == "raftify.no_state" and (limit is None or limit > _RETRY_DELAY_S):
            await asyncio.sleep(_RETRY_DELAY_S)
            return route
        return None

    async def _inherited_route(self, refused: Route, limit: float | None) -> Route | None:
        """Returns the route with the name and active version of the cluster's class, if that derives from the method's.

        A logged call must name the exact class, because the version hash excludes base classes. But a client may only
        know a base class.
        """
        method, path = refused.method, refused.path
        try:
            theirs = await self._description(path, limit)
        except RaftError:
            return None
        if owner_of(method).__raftify__.name not in theirs.bases:
            return None
        if theirs.converts_calls:  # its leader compares the call with its own release
            return self._keep(guessed_route(method, signature_of(method), theirs.cls, theirs.version, path))
        if all(one.name != method.name for one in theirs.methods):
            raise _wrong_call(f"{theirs.cls} has no command {method.name!r}") from None
        signature = signature_of(method).at(theirs.version)
        ours = msgpack.encode(describe_method(method.name, "command", signature))
        if ours not in map(msgpack.encode, theirs.methods):
            raise _wrong_call(
                f"{theirs.cls} does not have {signature.where} with these parameters, defaults and result; call the "
                f"method of {theirs.cls} instead"
            ) from None
        return self._keep(guessed_route(method, signature_of(method), theirs.cls, theirs.version, path))


class _InterfaceQuery(Plain):
    def __init__(self, path: Path | None) -> None:
        super().__init__(call_prefix(LIBRARY, 1, "interface", path) + msgpack.encode({}) + suffix_of(path))

    def asks_again(self, error: Refused) -> bool:
        return error.code == "raftify.no_state"


def _wrong_call(text: str) -> Refused:
    return Refused(text, code="raftify.wrong_call", committed=False)


def _active_version(route: Route, refusal: Refused) -> Interface | None:
    """Returns the version that the refusal reports as active, if that is another one with this command."""
    if route.interface is None or refusal.code != "raftify.version" or not isinstance(refusal.data, dict):
        return None
    version = refusal.data.get("version")
    active = versions_of(owner_of(route.method)).get(version) if isinstance(version, int) else None
    return None if active is None or active is route.interface or route.method.name not in active.commands else active
