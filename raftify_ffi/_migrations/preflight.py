"""What a class alone tells about the activation of a version: whether it would fail.

A logged activation ends the option to roll back even if it fails, so callers check this before they propose one. The
class itself is never rejected for it, because its activation may be in an old log.
"""

import ast
import inspect
from collections.abc import Iterator
from itertools import pairwise
from typing import Any, NamedTuple

from .._classes.definition.direct_calls import as_written
from .._classes.definition.interface import Interface
from .._classes.definition.methods import Method
from .._classes.definition.replicated import versions_of
from .._classes.definition.upgrades import carry_over_of, has_upgrade
from .._classes.versions.class_checks import problems_of_upgrade
from .._classes.versions.syntax_trees import syntax_of
from .._context.moment import RESERVED_ATTRIBUTE


class _Assignments(NamedTuple):
    """The fields that `upgrade` sets."""

    certain: frozenset[str]
    possible: frozenset[str]


def _assignments(new: Interface) -> _Assignments:
    if not has_upgrade(new.cls):
        return _Assignments(frozenset(), frozenset())
    tree = syntax_of(as_written(new.cls.upgrade))
    if not isinstance(tree, ast.FunctionDef) or not (parameters := tree.args.posonlyargs + tree.args.args):
        return _Assignments(frozenset(), new.attributes)

    def is_self(node: ast.AST) -> bool:
        return isinstance(node, ast.Name) and node.id in (parameters[0].arg, "super")

    def accesses(node: ast.AST) -> list[ast.Attribute]:
        return [one for one in ast.walk(node) if isinstance(one, ast.Attribute) and is_self(one.value)]

    def stored(node: ast.AST) -> set[str]:
        return {one.attr for one in accesses(node) if isinstance(one.ctx, ast.Store)}

    certain = frozenset(name for one in tree.body if isinstance(one, ast.Assign) for name in stored(one))
    certain -= {one.attr for one in accesses(tree) if isinstance(one.ctx, ast.Del)}
    # Any other use of `self`, such as a call of a method, may set every field.
    plain = [one for one in accesses(tree) if one.attr == RESERVED_ATTRIBUTE or _is_data(new, one.attr)]
    escapes = len(plain) < sum(map(is_self, ast.walk(tree)))
    return _Assignments(certain, new.attributes if escapes else frozenset(stored(tree)))


def _is_data(interface: Interface, name: str) -> bool:
    return name in interface.attributes or not hasattr(interface.cls, name)


def activation_obstacles(cls: type[Any]) -> dict[int, str]:
    """Maps each version that must not be activated to the reason."""
    versions = [interface for _, interface in sorted(versions_of(cls).items())]
    return {new.version: text for old, new in pairwise(versions) if (text := next(_obstacles(old, new), ""))}


def _obstacles(old: Interface, new: Interface) -> Iterator[str]:
    """Yields the reasons why the next version must not be activated."""
    kind = new.cls.__name__
    yield from problems_of_upgrade(old, new, is_old_strict=True)
    if old.cls is new.cls:
        if new.version in new.cls.__raftify__.gaps:
            yield (
                f"no marker of {kind} names version {new.version}, so its migration may have been removed; activate it "
                f"with the release that introduced it. If it only changed a command, list {new.version} in that `changed=`"
            )
        if _has_stray_upgrade(new):
            yield (
                f"{kind}.upgrade would not run, because {kind} has no `before=`; to change the data in place, move its "
                f"code to a method marked `@on_activation({new.version})`, and otherwise delete it"
            )
        return

    assigned = _assignments(new)
    for name in carry_over_of(old, new).missing:
        if name not in assigned.possible:
            yield new.cls.__raftify_rules__.unset_field_text(old, new, name)
    for name in sorted((assigned.certain & assigned.possible) - new.attributes):
        yield f"{kind}.upgrade sets the undeclared field {name}; add `{name}: <type>` to {kind}"
    if has_upgrade(new.cls) and not _takes_one_argument(new.cls.upgrade):
        yield f"{kind}.upgrade cannot be called; declare it as `def upgrade(self, old: {old.cls.__name__}) -> None:`"


def _takes_one_argument(method: Any) -> bool:
    try:
        inspect.signature(method, follow_wrapped=False).bind(None, None)
    except TypeError:
        return False
    return not (inspect.iscoroutinefunction(method) or inspect.isgeneratorfunction(method))


def _has_stray_upgrade(new: Interface) -> bool:
    """Returns whether `upgrade` was written for this version. It may also be left over from a migration to an earlier
    one, or be an ordinary method that commands call.
    """
    cls = new.cls
    if not has_upgrade(cls) or cls.__raftify__.before is not None or is_upgrade_called(cls):
        return False

    layouts = [new.layout, *(part.layout for part in new.parts.values())]
    added = {name for layout in layouts for name, one in layout.marked.items() if one.version == new.version}
    for field in new.fields.values():
        added |= {one.attribute for one in field.own.additions if one.version == new.version}
    is_first_change = new.version == 2 and "old" in inspect.signature(cls.upgrade).parameters
    return is_first_change or bool(added & _names_in(cls.upgrade))


def is_upgrade_called(cls: type[Any]) -> bool:
    others = [inspect.getattr_static(cls, name, None) for name in dir(cls) if name != "upgrade"]
    return any("upgrade" in _names_in(one.function if isinstance(one, Method) else one) for one in others)


def _names_in(function: Any) -> set[str]:
    """Returns the attributes, global names and keywords that a function uses."""
    codes = [inspect.unwrap(function).__code__] if inspect.isfunction(function) else []
    names: set[str] = set()
    for code in codes:  # it grows meanwhile
        codes += filter(inspect.iscode, code.co_consts)
        names.update(code.co_names, *(one for one in code.co_consts if isinstance(one, tuple)))
    return names
