"""Locates the releases that `rehearse` compares, so that each imports its own modules."""

import filecmp
import os
import sys
from pathlib import Path

from .._checks.releases.source_syntax import digest_module
from .._errors import InvalidArgument
from ._describe import Described
from ._worker import Setup


def locate(specs: list[str]) -> list[Setup]:
    """Locates state machines given as `module:Class`, or as `path/to/file.py:Class`."""
    modules = [_locate(spec, []).module for spec in specs]
    return [_locate(spec, modules) for spec in specs]


def _locate(spec: str, likely_modules: list[str]) -> Setup:
    where, _, name = spec.rpartition(":")
    if not where or not name:
        raise InvalidArgument(f"{spec}: expected module:Class or path/to/file.py:Class, for instance bank:Accounts")
    inherited = [os.path.abspath(part) for part in sys.path if part]
    if not where.endswith(".py"):
        return Setup([os.getcwd(), *inherited], where, "", name)

    file = Path(where).absolute()
    if not file.is_file():
        raise InvalidArgument(f"{spec}: the file {where} does not exist")
    file = file.parent.resolve() / file.name

    # Import the module by its full name, so that it can import the rest of its package.
    nearest = _above_packages(file.parent)
    root = _above_packages(_above_namespaces(file, nearest, likely_modules))
    module = ".".join(file.relative_to(root).with_suffix("").parts).removesuffix(".__init__")
    path = [str(root), *(part for part in inherited if part != os.getcwd()), str(nearest)]
    return Setup(path, module, str(file), name)


def _above_packages(directory: Path) -> Path:
    while (directory / "__init__.py").exists() and directory != directory.parent:
        directory = directory.parent
    return directory


def _above_namespaces(file: Path, nearest: Path, likely_modules: list[str]) -> Path:
    """A package without `__init__.py` only shows in the names that refer to it."""
    roots = [nearest]
    for name in (*likely_modules, *digest_module(file.read_bytes()).imports):
        level = len(name) - len(name.lstrip("."))
        package, _, rest = name.partition(".")
        if level:
            roots += file.parents[level : level + 1]
        elif rest and not _has_module(nearest, package):
            inner = rest.partition(".")[0]
            found = [one.parent for one in file.parents if one.name == package and _has_module(one, inner)]
            roots += found[:1]
    return min(roots, key=lambda root: len(root.parts))


def _has_module(directory: Path, name: str) -> bool:
    return (directory / f"{name}.py").is_file() or any((directory / name).glob("**/*.py"))


def check_own_modules(spec: str, release: Described, other: Described) -> None:
    """Raises `InvalidArgument` if a release has imported the other's module in place of its own."""
    directories = [one for one in Path(release.file).parents if one not in Path(other.file).parents]
    roots = [one for one in directories if not (one / "__init__.py").exists()]
    for module, file in _shared_files(release, other).items():
        depth = module.count(".") + (2 if Path(file).stem == "__init__" else 1)
        for root in roots:
            own = root.joinpath(*Path(file).parts[-depth:])
            is_unused = own.is_file() and str(own) not in release.files.values()
            if is_unused and not filecmp.cmp(own, file, shallow=False):
                raise InvalidArgument(
                    f"{spec} imports {file} instead of {own}, so that module would be compared with itself; "
                    f"name the release as path/to/file.py:Class, and add an __init__.py to each package in {root}"
                )


def shared_modules(new: Described, old: Described) -> list[str]:
    """Returns the modules of two classes' source that both have imported from the same file."""
    if new.release is None:
        return []
    source = new.release.source
    return sorted(_shared_files(new, old).keys() & {source.module_name, *source.modules})


def edited_plugins(new: Described, old: Described) -> list[str]:
    """Returns the modules that differ, and that were imported in a way that the source digests miss."""
    covered: set[str] = set()
    for release in (new.release, old.release):
        if release is None or not release.source.id:
            return []
        covered.update([release.source.module_name, *release.source.modules])

    others = (new.files.keys() | old.files.keys()) - covered - _shared_files(new, old).keys()
    return [name for name in sorted(others) if _digest(new.files.get(name)) != _digest(old.files.get(name))]


def _digest(file: str | None) -> str:
    return digest_module(b"" if file is None else Path(file).read_bytes()).digest


def _shared_files(one: Described, other: Described) -> dict[str, str]:
    return {module: file for module, file in one.files.items() if other.files.get(module) == file}
