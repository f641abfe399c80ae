"""Reads how the application has written the types of its fields and arguments, so that advice can repeat them.

A type's text cannot serve for that. It is not Python, and it lacks aliases, validators and the arguments of generic classes.
"""

import ast
import inspect
import sys
from collections.abc import Iterator
from typing import Any, Final

from ..._util.module_origins import is_application
from ..._values.types.type_info import all_types
from ..definition.interface import Interface
from ..definition.signature import Signature
from .syntax_trees import source_of, syntax_of

_KEY_QUALIFIERS: Final = ("NotRequired", "Required", "ReadOnly")


def declarations_of(interface: Interface) -> dict[str, str]:
    """Returns a text such as `rates: list[Rate]` for each place whose source is known. The keys are the places as messages
    name them: `Hotel.total`, `Hotel.book(guest)` and `Booking.rates`.
    """
    try:
        return _declarations_in_source(interface)
    except RecursionError:  # a file is nested too deeply
        return {}


def _declarations_in_source(interface: Interface) -> dict[str, str]:
    packages = {base.__module__.partition(".")[0] for _, cls, _ in interface.owners() for base in cls.__mro__}
    signatures = interface.commands | interface.part_commands
    found = {}

    for name, parent in interface.places():
        cls = interface.parts[parent].cls if parent else interface.cls
        found[f"{interface.name}.{name}"] = _field(cls, name.rpartition(".")[2], packages)
    for name, signature in signatures.items():
        found |= {f"{interface.name}.{name}({argument})": text for argument, text in _arguments(signature, packages)}

    kinds = [field.own for field in interface.fields.values()]
    kinds += [kind for one in signatures.values() for kind in (*one.kinds.values(), one.result_kind)]
    infos = {(kind.text, kind.classes): kind.info for kind in kinds if kind.records}
    records = {_class_of(one): one for info in infos.values() for one in all_types(info) if hasattr(one, "fields")}
    for cls, record in records.items():
        found |= {f"{cls.__name__}.{one.encode_name}": _field(cls, one.name, packages) for one in record.fields}
    return {place: text for place, text in found.items() if text}


def _class_of(record: Any) -> Any:
    return getattr(record.cls, "__origin__", record.cls)


def _field(cls: type[Any], name: str, packages: set[str]) -> str:
    for base in _bases_of(cls):
        names = getattr(sys.modules.get(base.__module__), "__dict__", {})
        file = names.get("__file__")
        source = source_of(file, names) if file and is_application(base.__module__, file, packages) else None
        annotations = [] if source is None else source.annotations.get((base.__name__, name), [])

        texts = set(map(ast.unparse, annotations))
        if texts:  # there are several if the file has other classes with this name
            return f"{name}: {texts.pop()}" if len(texts) == 1 else ""
    return ""


def _bases_of(cls: type[Any]) -> list[type[Any]]:
    """A TypedDict does not derive from its bases at run time."""
    written = (
        [one for one in getattr(cls, "__orig_bases__", ()) if isinstance(one, type)] if issubclass(cls, dict) else []
    )
    return [*cls.__mro__, *(base for one in written for base in _bases_of(one))]


def _arguments(signature: Signature, packages: set[str]) -> Iterator[tuple[str, str]]:
    function = inspect.unwrap(signature.function)
    if not inspect.isfunction(function):
        return

    is_own = is_application(function.__module__ or "", function.__globals__.get("__file__"), packages)
    tree = syntax_of(function) if is_own else None
    if tree is not None:
        for one in (*tree.args.posonlyargs, *tree.args.args, *tree.args.kwonlyargs):
            if one.annotation is not None:
                yield one.arg, f"{one.arg}: {ast.unparse(one.annotation)}"


def with_since(annotation: str, version: int, *, is_key: bool) -> str:
    """Returns the annotation of an added field or argument, or of an added key of a TypedDict."""
    node = ast.parse(annotation, mode="eval").body
    qualifiers = ["NotRequired"] if is_key else []
    metadata: list[ast.expr] = []
    while True:
        match node:
            case ast.Subscript(value=generic, slice=ast.Tuple(elts=[inner, *others])) if (
                _name_of(generic) == "Annotated"
            ):
                node, metadata = inner, others + metadata
            case ast.Subscript(value=generic, slice=inner) if _name_of(generic) in _KEY_QUALIFIERS:
                qualifiers += [ast.unparse(generic)] if _name_of(generic) == "ReadOnly" else []
                node = inner
            case _:
                break

    kept = [one for one in metadata if not (isinstance(one, ast.Call) and _name_of(one.func) == "Since")]
    text = f"Annotated[{', '.join(map(ast.unparse, (node, *kept)))}, Since({version})]"
    for qualifier in reversed(qualifiers):
        text = f"{qualifier}[{text}]"
    return text


def _name_of(node: ast.expr) -> str:
    """Returns a name without its module."""
    return ast.unparse(node).rpartition(".")[2]
