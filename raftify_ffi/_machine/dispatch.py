"""Finds the command that a log entry calls. The text of a refusal is the entry's outcome, so it must not change."""

from collections.abc import Iterator
from typing import Final

import msgspec

from .._classes.definition.class_rules import rules_of
from .._classes.definition.interface import Interface
from .._classes.definition.part_paths import PartMethod, Recent, ResolvedPath
from .._classes.definition.signature import Signature, wrong_call
from .._classes.host.code_checks import command_name
from .._classes.snapshot.framing import ROW
from .._classes.versions.history import Versions
from .._context.moment import Moment
from .._errors import Refused
from .._formats import HEADROOM_FORMAT, INTERNAL_CALL_FORMAT, INTERNAL_PREFIX
from .._model.call_format import EncodedCall, headroom_prefix, read_call, split_headroom

#: The first bytes of the entries that are more than a plain call.
_PREFIX_STARTS: Final = frozenset((ROW[:1], INTERNAL_PREFIX[:1], headroom_prefix(1)[:1]))


class Dispatcher:
    """The commands of one class version in one library format. `part_methods` caches the methods of its parts."""

    def __init__(self, interface: Interface, versions: Versions, moment: Moment, part_methods: Recent) -> None:
        self._interface, self._versions, self._moment, self._part_methods = interface, versions, moment, part_methods
        #: The root class's commands, by the prefix of their encoded calls, which spares most entries `decode`. It
        #: includes the calls from older versions if the command has not changed since.
        self.by_prefix = {
            prefix: versions.for_callers(name, signature, version)
            for name, signature in interface.commands.items()
            for version in range(versions.since.get(name, 1), interface.version + 1)
            if len(prefix := interface.beginning(name, version)) == len(interface.beginning(name))
        }
        #: The offset of the command's name in such a prefix.
        self.name_offset = len(interface.beginning("")) - 1

    def decode(self, entry: bytes, format: int) -> tuple[Signature | PartMethod, msgspec.Raw]:
        """Returns the command that an entry calls, and its encoded arguments. Raises `Refused` if there is none."""
        interface = self._interface
        is_internal = False
        if entry[:1] in _PREFIX_STARTS:
            if entry.startswith(ROW):
                # Do not parse it: nodes on other releases might interpret it differently.
                raise wrong_call(f"{interface.name} already has its initial state")
            if is_internal := format >= INTERNAL_CALL_FORMAT and entry.startswith(INTERNAL_PREFIX):
                entry = entry.removeprefix(INTERNAL_PREFIX)
            elif format >= HEADROOM_FORMAT:
                _, entry = split_headroom(entry)  # it only matters to the leader
        try:
            call = read_call(entry)
        except (ValueError, RecursionError, msgspec.MsgspecError) as error:
            raise wrong_call(f"a command must be encoded as [class, version, command, arguments]: {error}") from None
        if is_internal:
            return self._internal_command(call), call.arguments
        if path := bytes(call.path):
            key = path, call.name, call.cls, call.version
            return self._part_methods.get(key) or self._part_command(*key), call.arguments
        signature = interface.commands.get(call.name)
        if call.cls == interface.name:
            self._versions.check_call(interface, call.name, call.version)
        if signature is None or call.cls != interface.name:
            raise self._unknown_command(call)
        return self._versions.for_callers(call.name, signature, call.version), call.arguments

    def fingerprint_names(self, method: Signature | PartMethod) -> Iterator[str]:
        """Returns the names under which the fingerprint of the application's code lists a command."""
        kind, layout = self._interface.name, self._interface.layout
        if isinstance(method, PartMethod):
            kind, layout, method = method.target.part.kind, method.target.part.layout, method.signature
        return (command_name(kind, name) for name, one in layout.commands.items() if one.declared is method.declared)

    def _internal_command(self, call: EncodedCall) -> Signature | PartMethod:
        """Returns the command of a call that a node has made on its own behalf."""
        try:
            if not bytes(call.path):
                return self._interface.layout.commands[call.name]
            target = ResolvedPath(self._interface, call.path)
            return PartMethod(target, target.part.layout.commands[call.name], self._moment, b"")
        except (KeyError, ValueError) as error:
            raise wrong_call(f"there is no internal command {call.name!r}: {error}") from None

    def _part_command(self, path: bytes, name: str, cls: str, version: int) -> PartMethod:
        target = resolve(self._interface, path)
        full_name = f"{target.name}.{name}"
        self._versions.check_call(self._interface, full_name, version)
        if cls != target.part.kind:
            raise wrong_call(f"{target.part.where} is {target.part.text}, but the command is for {cls}")
        signature = self._interface.part_commands.get(full_name)
        if signature is None:
            raise wrong_call(f"{cls} has no command {name!r}")
        method = PartMethod(target, self._versions.for_callers(full_name, signature, version), self._moment, b"")
        self._part_methods.keep((path, name, cls, version), method, len(path))
        return method

    def _unknown_command(self, call: EncodedCall) -> Refused:
        name, parts = self._interface.name, self._interface.parts
        if call.cls != name:
            fields = [part.where for part in parts.values() if part.kind == call.cls]
            hint = f", which is the part {fields[0]}; call it with at(…)" if fields else ""
            return wrong_call(f"the state machine of this cluster is {name}, but the command is for {call.cls}{hint}")
        available = ", ".join(sorted(self._interface.commands)) or "none"
        return rules_of(self._interface.cls).unknown_command(name, call.name, available)


def resolve(interface: Interface, path: bytes | msgspec.Raw) -> ResolvedPath:
    """Resolves the path of a call. Raises `Refused` if it does not lead to a part."""
    try:
        return ResolvedPath(interface, path)
    except ValueError as error:
        raise wrong_call(str(error)) from None
