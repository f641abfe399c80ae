"""Writes the expression that replaces a call of the clock or of a random generator. It has the type of the call.

Each form is the source of a lambda. Its parameters are those of the replaced function, and its body is the replacement.
"""

import ast
import datetime
import functools
from collections.abc import Sequence
from typing import Any, Final

_UTC_TIME: Final = "datetime.fromtimestamp(self.raft.now, timezone.utc)"
_STRUCT_TIME: Final = "time.gmtime(self.raft.now)"
_RANDOM: Final = "self.raft.random"

SECONDS: Final = ("lambda clock=None: self.raft.now",)
NANOSECONDS: Final = ("lambda clock=None: int(self.raft.now * 10**9)",)
DATE: Final = (f"lambda: {_UTC_TIME}.date()",)
DATETIME: Final = ("lambda tz: datetime.fromtimestamp(self.raft.now, tz)", f"lambda: {_UTC_TIME}.replace(tzinfo=None)")
UUID: Final = (f"lambda node=None, clock_seq=None: {_RANDOM}.uuid4()",)
BYTES: Final = (f"lambda size, flags=0: {_RANDOM}.randbytes(size)",)
HASH_OF_TEXT: Final = ("lambda text: zlib.crc32(text.encode())",)
HASH_OF_BYTES: Final = ("lambda data: zlib.crc32(data)",)

#: By the name of a function in `time`.
TIME_CONVERSIONS: Final[dict[str, Sequence[str]]] = {
    "gmtime": (f"lambda: {_STRUCT_TIME}",),
    "localtime": (f"lambda: {_STRUCT_TIME}",),
    "ctime": (f"lambda: time.asctime({_STRUCT_TIME})",),
    "asctime": (f"lambda: time.asctime({_STRUCT_TIME})",),
    "strftime": (f"lambda format: time.strftime(format, {_STRUCT_TIME})",),
}
#: By the name of a method of `random.Random`.
DRAWS: Final = {
    "random": (f"lambda: {_RANDOM}.random()",),
    "randbytes": (f"lambda n: {_RANDOM}.randbytes(n)",),
    "randint": (f"lambda a, b: {_RANDOM}.randint(a, b)",),
    "randrange": (
        f"lambda start, stop: {_RANDOM}.randrange(start, stop)",
        f"lambda start: {_RANDOM}.randrange(start)",
        f"lambda start, stop, step: {_RANDOM}.choice(range(start, stop, step))",
    ),
    "choice": (f"lambda seq: {_RANDOM}.choice(seq)",),
    "choices": (f"lambda population, *, k=1: [{_RANDOM}.choice(population) for _ in range(k)]",),
    "sample": (f"lambda population, k: {_RANDOM}.sample(population, k)",),
    "shuffle": (f"lambda x: {_RANDOM}.shuffle(x)",),
    "uniform": (f"lambda a, b: a + (b - a) * {_RANDOM}.random()",),
    "getrandbits": (f"lambda k: {_RANDOM}.randrange(2**k)",),
}
#: By the name of a function in `secrets`.
SECRETS: Final[dict[str, Sequence[str]]] = {
    "token_bytes": (f"lambda nbytes=32: {_RANDOM}.randbytes(nbytes)",),
    "token_hex": (f"lambda nbytes=32: {_RANDOM}.randbytes(nbytes).hex()",),
    "token_urlsafe": (f"lambda nbytes=32: base64.urlsafe_b64encode({_RANDOM}.randbytes(nbytes)).decode().rstrip('=')",),
    "randbelow": (f"lambda exclusive_upper_bound: {_RANDOM}.randrange(exclusive_upper_bound)",),
    "randbits": DRAWS["getrandbits"],
    "choice": DRAWS["choice"],
}


def replacement_for(call: ast.Call, forms: Sequence[str]) -> str | None:
    """Returns the first form that accepts the call's arguments, with those filled in."""
    for form in forms:
        function = ast.parse(form, mode="eval").body
        assert isinstance(function, ast.Lambda)
        arguments = _bound_arguments(call, function.args)
        if arguments is None:
            continue

        expression = _Substitution(_qualified_names(call) | arguments).visit(function.body)
        text = ast.unparse(expression)
        return f"({text})" if isinstance(expression, ast.BinOp) else text
    return None


def call_of_partial(function: functools.partial[Any], call: ast.Call) -> ast.Call:
    """Returns the call that a `partial` makes."""
    keywords = [ast.keyword(name, _expression_for(value)) for name, value in function.keywords.items()]
    return ast.Call(call.func, [*map(_expression_for, function.args), *call.args], [*keywords, *call.keywords])


def _expression_for(value: Any) -> ast.expr:
    """Returns `*values` for a value that has no short spelling, because no form accepts that."""
    if value is None or type(value) in (int, float, str):
        return ast.Constant(value)
    if value is datetime.UTC:
        return ast.Attribute(ast.Name("timezone"), "utc")
    return ast.Starred(ast.Name("values"))


def _bound_arguments(call: ast.Call, parameters: ast.arguments) -> dict[str, ast.expr] | None:
    """Returns the value of each parameter, or None if the call does not fit them."""
    positional = [one.arg for one in parameters.args]
    has_surplus = not all(map(_is_none, call.args[len(positional) :]))
    has_stars = any(isinstance(one, ast.Starred) for one in (*call.args, *(one.value for one in call.keywords)))
    if has_surplus or has_stars:
        return None

    values = dict(zip(reversed(positional), reversed(parameters.defaults)))
    values |= {one.arg: default for one, default in zip(parameters.kwonlyargs, parameters.kw_defaults) if default}
    given = [*zip(positional, call.args), *((one.arg or "**", one.value) for one in call.keywords)]
    values |= {name: value for name, value in given if not _is_none(value)}  # None selects the default

    names = {*positional, *(one.arg for one in parameters.kwonlyargs)}
    return values if values.keys() == names else None


def _is_none(value: ast.expr) -> bool:
    return isinstance(value, ast.Constant) and value.value is None


def _qualified_names(call: ast.Call) -> dict[str, ast.expr]:
    """After `import datetime`, a call looks like `datetime.date.today()`, and its replacement needs the module too."""
    match call.func:
        case ast.Attribute(value=ast.Attribute(value=ast.Name() as module, attr="date" | "datetime")):
            return {name: ast.Attribute(module, name) for name in ("datetime", "timezone")}
    return {}


class _Substitution(ast.NodeTransformer):
    def __init__(self, values: dict[str, ast.expr]) -> None:
        self._values = values

    def visit_Name(self, node: ast.Name) -> ast.expr:
        return self._values.get(node.id, node)
