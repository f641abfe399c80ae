"""Records the interface of a release: `cd tests; python -m support.compat.interface COMMIT`.

Its package and header are taken out of git and described by the code that also compares. It uses today's native library.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from raftify_ffi._ffi.library import PATH_VARIABLE, library_path

from . import RECORDED, ROOT, commands, header, python, values, write

#: The package, and the headers from which it generates its bindings.
SOURCES = ("raftify_ffi", "include", "capi")


def describe(declared: Path) -> None:
    """Prints the facts of a header and of the package that this Python finds."""
    facts = header.facts(declared.read_text(encoding="utf-8"))
    facts = {**python.facts(), **values.facts(), **commands.facts(), **facts}
    print(write(facts), end="")


def record(commit: str) -> None:
    name = _git("rev-parse", "--short=7", f"{commit}^{{commit}}").decode().strip()
    with tempfile.TemporaryDirectory() as then:
        subprocess.run(["tar", "-x", "-C", then], input=_git("archive", name, *SOURCES), check=True)
        subprocess.run([sys.executable, f"{then}/raftify_ffi/_build_ffi.py"], stdout=subprocess.DEVNULL, check=True)
        declared = Path(then, "include", "raftify.h")
        paths = {"PYTHONPATH": f"{then}{os.pathsep}{ROOT / 'tests'}", PATH_VARIABLE: str(library_path())}
        facts = subprocess.run(
            [sys.executable, "-m", "support.compat.interface", "--describe", str(declared)],
            cwd=then,
            env={**os.environ, **paths},
            stdout=subprocess.PIPE,
            check=True,
        ).stdout
        RECORDED.mkdir(parents=True, exist_ok=True)
        (RECORDED / f"{name}.txt").write_bytes(facts)
        plain = header.without_comments(declared.read_text(encoding="utf-8"))
        (RECORDED / f"{name}.h").write_text(plain, encoding="utf-8")
    print(f"{len(facts.splitlines())} names of {name} are promised: {RECORDED / name}.txt, .h")


def _git(*arguments: str) -> bytes:
    return subprocess.run(["git", *arguments], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout


match sys.argv[1:]:
    case ["--describe", declared]:
        describe(Path(declared))
    case [commit]:
        record(commit)
    case _:
        sys.exit(__doc__)
