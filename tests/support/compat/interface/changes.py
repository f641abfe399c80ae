"""What a program would trip over that was written when the interface was as it was recorded."""

import ast
import functools
from collections.abc import Iterator, Mapping

from . import commands, header, python, values


@functools.cache
def _facts_beside_python_names(declared: str) -> dict[str, str]:
    return {**commands.facts(), **values.facts(), **header.facts(declared)}


def broken(recorded: Mapping[str, str], declared: str) -> list[str]:
    """A line for each name that went away or means something else to who uses it; `declared`: today's header. What was added is none of them."""
    others = _facts_beside_python_names(declared)
    found = []
    for name, before in recorded.items():
        try:
            now = python.form(name) if name.startswith(f"{python.PACKAGE}.") else others[name]
        except LookupError:
            found.append(f"{name} went away; it was: {before}")
            continue
        found += [f"{name}: {reason}; it was: {before}; it is: {now}" for reason in differences(before, now)]
    return found


def differences(before: str, now: str) -> Iterator[str]:
    """What of a form no longer serves who knew it as it was."""
    if before == now:
        return
    kind = before.partition(" ")[0].strip(":")
    if kind in ("class", "option", "struct") and not now.startswith(kind):
        yield f"is no {kind} any more"
    elif kind == "class":
        yield from _class(before, now)
    elif kind == "option":
        yield from _option(before, now)
    elif kind == "struct":
        # An empty one is only ever pointed to.
        if before != "struct" and not now.startswith(f"{before}, "):
            yield "lies in memory in another way"
    elif kind.startswith("(") or kind == "await":
        yield from _call(before, now)
    elif kind != "attribute" or now.startswith(("(", "await", "class")):
        yield "is something else"


def _words(form: str, after: str) -> list[str]:
    return [word for word in form.partition(after)[2].partition(")")[0].split(", ") if word]


def _class(before: str, now: str) -> Iterator[str]:
    for base in _words(before, "("):
        if base not in _words(now, "("):
            yield f"is no {base} any more"
    for method in _words(now, "abstract "):
        if method not in _words(before, "abstract "):
            yield f"wants a method {method} of classes that derive from it"


def _option(before: str, now: str) -> Iterator[str]:
    """Choices may be added, and variables to take the value from."""
    had, has = set(_words(before, "option ")), set(_words(now, "option "))
    if "duration" in has:
        has |= {"seconds", "float range"}  # a duration may be a plain number
    for word in sorted(had - has - {"required"}):
        yield f"no longer: {word}"
    for word in sorted(has - had):
        if word == "required" or (word.startswith("else ") and not word.startswith("else $")):
            yield f"is new: {word}"


# ---- calls -----------------------------------------------------------------------------------------------------------------------------


class _Parameters:
    """Of a call, read from its form."""

    def __init__(self, form: str) -> None:
        [function] = ast.parse(f"def f{form.removeprefix('await ')}: ...").body
        assert isinstance(function, ast.FunctionDef)
        given = function.args
        #: By place. One whose name cannot be given has its number for a name.
        self.places = [f"{place + 1}" for place in range(len(given.posonlyargs))] + [one.arg for one in given.args]
        self.by_name = {one.arg for one in given.args + given.kwonlyargs}
        names = self.places + [one.arg for one in given.kwonlyargs]
        required: list[ast.expr | None] = [None] * (len(self.places) - len(given.defaults))
        #: What holds where it is left out; None: it may not be.
        self.defaults = {
            name: ast.unparse(default) if default else None
            for name, default in zip(names, required + given.defaults + given.kw_defaults)
        }
        self.more_places, self.more_names = given.vararg is not None, given.kwarg is not None


def _call(before: str, now: str) -> Iterator[str]:
    if not now.startswith(("(", "await")):
        yield "cannot be called any more"
        return
    if before.startswith("await") != now.startswith("await"):
        yield "has to be awaited" if now.startswith("await") else "cannot be awaited any more"
    old, new = _Parameters(before), _Parameters(now)
    for place, name in enumerate(old.places):
        taken = new.places[place] if place < len(new.places) else None
        if taken is None and not new.more_places:
            yield f"argument {place + 1} ({name}) has to be given by name"
        elif taken is not None and name in old.by_name and name != taken:
            yield f"argument {place + 1} was {name}, and is {taken}"
    if old.more_places and (not new.more_places or len(new.places) > len(old.places)):
        yield "takes no more arguments by their places"
    if old.more_names and not new.more_names:
        yield "takes no more arguments by name"
    for name in sorted(old.by_name - new.by_name):
        if not new.more_names:
            yield f"there is no argument {name}"
    for name, default in new.defaults.items():
        had = old.defaults.get(name)
        if default is None and (had is not None or name not in old.defaults):
            yield f"wants an argument {name}"
        elif had is not None and default != had:
            yield f"{name} is {default} where it is left out"
