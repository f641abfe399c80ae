"""Tools that evaluate annotations, such as `help()` and `mock.create_autospec`, work on everything public."""

import inspect
import pkgutil
import typing
from importlib import import_module

import pytest

import raftify_ffi
from raftify_ffi import contrib


def public_modules():
    yield raftify_ffi.__name__
    for package in (raftify_ffi, contrib):
        for found in pkgutil.iter_modules(package.__path__, f"{package.__name__}."):
            if "._" not in found.name and "libraftify" not in found.name:
                yield found.name


def is_ours(thing):
    return (getattr(thing, "__module__", None) or "").startswith("raftify_ffi")


def annotated_parts(cls):
    """Yields a class's bases and functions, including the getters of its properties."""
    for base in filter(is_ours, cls.__mro__):
        for member in vars(base).values():
            member = member.fget if isinstance(member, property) else getattr(member, "__func__", member)
            if inspect.isfunction(member) and is_ours(member):
                yield member


def classes_in(hint):
    if inspect.isclass(origin := typing.get_origin(hint) or hint):
        yield origin
    for argument in hint if isinstance(hint, list) else typing.get_args(hint):
        yield from classes_in(argument)


@pytest.mark.parametrize("name", list(public_modules()))
def test_the_annotations_of_public_names_and_of_the_types_that_they_mention_can_be_evaluated(name):
    module = import_module(name)
    names = getattr(module, "__all__", [one for one in dir(module) if not one.startswith("_")])
    pending = [getattr(module, one) for one in names]
    seen = set()
    failures = []

    while pending:
        thing = pending.pop()
        if not (inspect.isclass(thing) or inspect.isfunction(thing)) or not is_ours(thing) or thing in seen:
            continue
        seen.add(thing)

        if inspect.isclass(thing):
            pending += annotated_parts(thing)
        try:
            hints = typing.get_type_hints(thing)
        except Exception as error:
            failures.append(f"{thing.__module__}.{thing.__qualname__}: {error!r}")
        else:
            pending += [cls for hint in hints.values() for cls in classes_in(hint)]

    assert not failures, "\n".join(failures)
