"""Generates the blocking methods that only forward to an async method: `make blocking`.

A blocking class opts in with a `MARKER` comment, which names its async class. The rest of the blocking class is then
generated: one method for each public `async def` that is neither inherited nor written by hand above the comment. Each
gets the signature and the summary of the async method, and calls it through `self._run` (see `_runner`).
"""

import ast
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

PACKAGE = Path(__file__).resolve().parents[1] / "raftify_ffi"

MARKER = re.compile(r"    # ---- generated from `(\w+)` by tools/generate_blocking\.py; do not edit\b")

_RAFTIFY_PY = "it exists for raftify-py applications, which are all async"

#: The public members of async classes that deliberately have no blocking version, each with the reason.
ASYNC_ONLY = {
    "Shared": {"partition": "it cancels the tasks of the keys that move, and a thread cannot be cancelled"},
    "RaftServiceClient": {
        "connect": "`connect_blocking` creates the client",
        "build": _RAFTIFY_PY,
        "leave_joint": _RAFTIFY_PY,
        "prepare_change_config": _RAFTIFY_PY,
        "prepare_conf_change": _RAFTIFY_PY,
        "prepare_message": _RAFTIFY_PY,
        "prepare_propose": _RAFTIFY_PY,
        "prepare_send_message": _RAFTIFY_PY,
        "send_message": _RAFTIFY_PY,
        "set_peers": _RAFTIFY_PY,
    },
    "Raft": {
        "build": "`Raft.build_blocking` creates the node",
        "build_blocking": "it creates the blocking node",
        "run": "a blocking node is already running",
        "serve_forever": "on a running node, it is `wait`",
        "store": "another thread would see half of a command; `read` and `stale_read` run on the node's thread",
        "bootstrap": _RAFTIFY_PY,
        "get_raft_node": _RAFTIFY_PY,
        "member_bootstrap_ready": _RAFTIFY_PY,
        "prepare_join": _RAFTIFY_PY,
        "prepare_member_bootstrap_ready": _RAFTIFY_PY,
    },
}

#: The runners for the methods of a node or a client that are not in their common protocol, `Endpoint`.
_OWN_RUNNERS = {"Raft": "_run_on_node", "RaftServiceClient": "_run_on_client"}

#: Arguments of these types contain the caller's code, which forwarding would move to the event loop's thread.
_CALLER_CODE = re.compile(r"\b(Callable|Iterable|Iterator|Awaitable)\b")


def stale_files(package: Path = PACKAGE) -> dict[Path, str]:
    """Returns the new, unformatted source of each file whose generated methods are out of date."""
    stale = {}
    for path in sorted(package.rglob("*.py")):
        source = path.read_text(encoding="utf-8")
        if MARKER.search(source):
            expected = _regenerate(path, source)
            if ast.dump(ast.parse(expected)) != ast.dump(ast.parse(source)):
                stale[path] = expected
    return stale


def _regenerate(path: Path, source: str) -> str:
    lines = source.splitlines(keepends=True)
    classes = [node for node in ast.parse(source).body if isinstance(node, ast.ClassDef)]
    for number, line in reversed(list(enumerate(lines, 1))):
        if marker := MARKER.match(line):
            blocking = [node for node in classes if node.lineno < number][-1]
            by_hand = {
                node.name for node in blocking.body if isinstance(node, ast.FunctionDef) and node.lineno < number
            }
            lines[number : blocking.end_lineno] = _methods(
                _find_class(path, marker[1]), by_hand | _inherited(path, blocking)
            )
    return "".join(lines)


def _inherited(path: Path, blocking: ast.ClassDef) -> set[str]:
    """Returns the methods of the direct bases that are not generic."""
    bases = [_find_class(path, base.id) for base in blocking.bases if isinstance(base, ast.Name)]
    return {node.name for base in bases for node in base.body if isinstance(node, ast.FunctionDef)}


def _find_class(path: Path, name: str) -> ast.ClassDef:
    """Returns the class that a module defines, or imports from another module of the package."""
    for node in ast.parse(path.read_text(encoding="utf-8")).body:
        if isinstance(node, ast.ClassDef) and node.name == name:
            return node
        if isinstance(node, ast.ImportFrom) and node.level and name in [alias.name for alias in node.names]:
            return _find_class(path.parents[node.level - 1] / f"{node.module.replace('.', '/')}.py", name)
    raise ValueError(f"{path} neither defines nor imports {name}; import it, or correct the comment that names it")


def _methods(owner: ast.ClassDef, by_hand: set[str]) -> Iterator[str]:
    skipped = by_hand | set(ASYNC_ONLY.get(owner.name, ()))
    for node in owner.body:
        if isinstance(node, ast.AsyncFunctionDef) and not node.name.startswith("_") and node.name not in skipped:
            yield _method(owner.name, node)


def _method(owner: str, method: ast.AsyncFunctionDef) -> str:
    name, parameters, result = method.name, ast.unparse(method.args), ast.unparse(method.returns)
    if method.decorator_list or _CALLER_CODE.search(parameters):
        raise ValueError(
            f"{owner}.{name} has a decorator, or takes a function or an iterable, so it cannot simply be forwarded; "
            "write its blocking version by hand, above the generated methods"
        )
    summary, _, details = (ast.get_docstring(method) or "").partition("\n\n")
    if not summary:
        raise ValueError(f"{owner}.{name} has no docstring; add one, which its blocking version will share")
    docstring = f"{summary}\n\nSee `{owner}.{name}` for details.\n" if details else summary
    docstring = re.sub(r"\n(?!\n)", "\n        ", docstring)
    handle = re.findall("[A-Z][a-z]*", owner)[-1].lower()
    if handle in ("dict", "set") or handle in [node.arg for node in ast.walk(method.args) if isinstance(node, ast.arg)]:
        handle = "handle"
    arguments = ", ".join(_arguments(method.args))
    call = f'self.{_runner(owner, name)}("{name}()", lambda {handle}: {handle}.{name}({arguments}))'
    return (
        f"\n    def {name}({parameters}) -> {result}:\n"
        f'        """{docstring}"""\n'
        f"        {call if result == 'None' else f'return {call}'}\n"
    )


def _runner(owner: str, name: str) -> str:
    """Returns the method of the blocking class that runs this async method."""
    if owner not in _OWN_RUNNERS:
        return "_run"

    endpoint = _find_class(PACKAGE / "_client" / "endpoint.py", "Endpoint")
    common = {node.name for node in endpoint.body if isinstance(node, ast.AsyncFunctionDef)}
    return "_run" if name in common else _OWN_RUNNERS[owner]


def _arguments(parameters: ast.arguments) -> Iterator[str]:
    """Yields the arguments that pass on each parameter except `self`."""
    yield from [one.arg for one in parameters.posonlyargs + parameters.args][1:]
    if parameters.vararg:
        yield f"*{parameters.vararg.arg}"
    yield from (f"{one.arg}={one.arg}" for one in parameters.kwonlyargs)
    if parameters.kwarg:
        yield f"**{parameters.kwarg.arg}"


def main() -> None:
    try:
        stale = stale_files()
    except ValueError as error:
        sys.exit(str(error))
    for path, source in stale.items():
        ruff = [sys.executable, "-m", "ruff", "format", "--stdin-filename", str(path)]
        formatted = subprocess.run(ruff, input=source, stdout=subprocess.PIPE, encoding="utf-8", check=True).stdout
        path.write_text(formatted, encoding="utf-8")
        print(f"updated {path.relative_to(PACKAGE.parent)}")


if __name__ == "__main__":
    main()
