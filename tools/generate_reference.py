"""Copies signatures, docstrings and the CLI's help into docs/reference, so that it is readable without the site.

Run it with `make reference`. A page asks for an entry with a comment, which may have mkdocstrings' options as JSON:

    <!-- api: raftify_ffi.Table {"members": ["scan"]} -->

The text from there to the next such comment or `##` heading is generated. The site shows mkdocstrings' full entry
instead. A class that is not exported is named like `raftify_ffi.kit.*.Entry`, so that its module can move. If several
classes have that name, add its bases: `raftify_ffi.kit.*.Contents(dict)`.

Signatures and fields come from the source text, so they are the same on every Python version. Members keep their order
in the source.

The site's hook also loads this file, in an environment without the package, so import the package only in functions.
"""

import ast
import enum
import inspect
import itertools
import json
import pkgutil
import re
import sys
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

import click

ROOT = Path(__file__).resolve().parents[1]
ENTRY = re.compile(
    r"^(?P<comment><!-- api: (?P<name>\S+)(?: (?P<options>\{[^\n]*\}))? -->)$.*?(?=^<!-- api: |^## |\Z)",
    re.MULTILINE | re.DOTALL,
)
COMMANDS_MARKER = "<!-- generated: commands -->\n"
#: A section of a Google-style docstring: its title, and its indented lines.
SECTION = re.compile(r"^(?P<title>Args|Raises|Example):\n(?P<body>(?:\n* {4}.*)+)", re.MULTILINE)
#: A longer signature gets one line for each parameter.
SIGNATURE_WIDTH = 100
#: Only the root command lists these options.
COMMON_OPTIONS = ("--endpoints",)

Function = ast.FunctionDef | ast.AsyncFunctionDef


@dataclass(frozen=True)
class Definition:
    """A statement that defines a name, and the `#:` comment above it."""

    statement: ast.stmt
    comment: str


#: The definitions of a module or class by name. A name has several if it is overloaded or assigned again.
Scope = dict[str, list[Definition]]


def find_class(name: str) -> tuple[Path, ast.ClassDef]:
    """Returns the file and the definition of a class whose name has `*` in place of its module."""
    package, _, wanted = name.partition(".*.")
    found = []
    for path in ROOT.joinpath(*package.split(".")).rglob("*.py"):
        source = path.read_text(encoding="utf-8")
        if f"class {wanted.partition('(')[0]}" not in source:
            continue
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.ClassDef):
                bases = ",".join(ast.unparse(base).partition("[")[0] for base in node.bases)
                if node.type_params:
                    bases += ",Generic"
                if wanted in (node.name, f"{node.name}({bases})"):
                    found.append((path.relative_to(ROOT), node))
    if len(found) != 1:
        raise LookupError(f"{name} must match one class, but matches {len(found)}; correct its package, name or bases")
    return found[0]


def import_path(name: str) -> str:
    if "*" not in name:
        return name
    path, definition = find_class(name)
    module = ".".join(path.with_suffix("").parts).removesuffix(".__init__")
    return f"{module}.{definition.name}"


def one_line(text: str) -> str:
    return " ".join(text.split())


def docstring_of(value: Any) -> str:
    """Returns the docstring, without those that Python supplies, which differ between its versions."""
    text = inspect.cleandoc(value.__doc__ or "")
    is_supplied = inspect.isclass(value) and text.startswith((f"{value.__name__}(", "An enumeration."))
    if text and not is_supplied:
        return text
    # The classes of `compat` are variants of the package's classes with the same names.
    if inspect.isclass(value) and value.__module__.startswith("raftify_ffi.compat"):
        return f"The variant of `{value.__name__}` for raftify-py 0.1.29 and later."
    return ""


def markdown(docstring: str) -> str:
    """Converts the sections of a docstring to lists and code blocks."""

    def convert(section: re.Match[str]) -> str:
        body = textwrap.dedent(section["body"])
        if section["title"] == "Example":
            return f"Example:\n\n{body}"
        title = "Arguments" if section["title"] == "Args" else section["title"]
        items = (one_line(item).partition(": ") for item in re.split(r"\n(?=\S)", body))
        return f"{title}:\n\n" + "\n".join(f"- `{name}`: {text}" for name, _, text in items)

    return SECTION.sub(convert, docstring)


def comment_above(statement: ast.stmt, lines: list[str]) -> str:
    above = (line.strip() for line in reversed(lines[: statement.lineno - 1]))
    comment = list(itertools.takewhile(lambda line: line.startswith("#:"), above))
    return " ".join(line.removeprefix("#:").strip() for line in reversed(comment))


def named_statements(body: list[ast.stmt]) -> Iterator[tuple[str, ast.stmt]]:
    """Yields what a module or class defines for a type checker, including the attributes that `__init__` sets."""
    for statement in body:
        match statement:
            case ast.If(test=ast.Name("TYPE_CHECKING")):
                yield from named_statements(statement.body)
            case ast.FunctionDef(name="__init__"):
                yield statement.name, statement
                for name, assignment in named_statements(statement.body):
                    if name.startswith("self."):
                        yield name.removeprefix("self."), assignment
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                yield statement.name, statement
            case ast.AnnAssign(target=target) | ast.Assign(targets=[target]):
                for one in target.elts if isinstance(target, ast.Tuple) else [target]:
                    yield ast.unparse(one), statement


@cache
def scope_of(module: str, class_name: str | None = None) -> Scope:
    """Returns the definitions of a module, or of a class in it. A class that is created at run time has none."""
    source = inspect.getsource(sys.modules[module])
    if class_name is None:
        body = ast.parse(source).body
    else:
        statements = (one.statement for one in scope_of(module).get(class_name, []))
        body = next((one.body for one in statements if isinstance(one, ast.ClassDef)), [])

    scope: Scope = {}
    lines = source.splitlines()
    for name, statement in named_statements(body):
        scope.setdefault(name, []).append(Definition(statement, comment_above(statement, lines)))
    return scope


def members_of(cls: type, *, inherited: bool) -> Scope:
    members: Scope = {}
    for base in cls.__mro__ if inherited else [cls]:
        if base.__module__.startswith("raftify_ffi"):
            for name, definitions in scope_of(base.__module__, base.__name__).items():
                members.setdefault(name, definitions)
    return members


def selected_members(cls: type, options: dict[str, Any]) -> Scope:
    """Returns the members that mkdocstrings' options `members`, `inherited_members` and `filters` select."""
    if "members" in options:
        members = members_of(cls, inherited=True)
        return {name: members[name] for name in options["members"] or ()}
    excluded = "|".join(pattern.removeprefix("!") for pattern in options.get("filters", ["!^_"]))
    members = members_of(cls, inherited=options.get("inherited_members", False))
    return {name: definitions for name, definitions in members.items() if not re.search(excluded, name)}


def functions_in(definitions: list[Definition]) -> list[Function]:
    return [one.statement for one in definitions if isinstance(one.statement, Function)]


def decorators_of(function: Function) -> set[str]:
    return {ast.unparse(decorator).partition("(")[0].rpartition(".")[2] for decorator in function.decorator_list}


def is_method(statement: ast.stmt) -> bool:
    return isinstance(statement, Function) and decorators_of(statement).isdisjoint({"property", "cached_property"})


def parameters_of(function: Function) -> list[str]:
    """Returns the parameters as they are written, without `self` or `cls`."""

    def written(parameter: ast.arg, default: ast.expr | None) -> str:
        return ast.unparse(parameter) + (f" = {ast.unparse(default)}" if default else "")

    args = function.args
    positional = [*args.posonlyargs, *args.args]
    defaults = [*[None] * (len(positional) - len(args.defaults)), *args.defaults]
    parameters = list(map(written, positional, defaults))
    if args.posonlyargs:
        parameters.insert(len(args.posonlyargs), "/")
    if positional and positional[0].arg in ("self", "cls"):
        del parameters[: 2 if len(args.posonlyargs) == 1 else 1]

    if args.vararg or args.kwonlyargs:
        parameters.append(f"*{ast.unparse(args.vararg)}" if args.vararg else "*")
    parameters += map(written, args.kwonlyargs, args.kw_defaults)
    if args.kwarg:
        parameters.append(f"**{ast.unparse(args.kwarg)}")
    return parameters


def signature(name: str, function: Function) -> str:
    if function.name == "__init__":
        start = f"class {name}("
        end = ")"
    else:
        start = f"async def {name}(" if isinstance(function, ast.AsyncFunctionDef) else f"def {name}("
        end = f") -> {ast.unparse(function.returns)}" if function.returns else ")"

    parameters = parameters_of(function)
    text = start + ", ".join(parameters) + end
    if len(text) > SIGNATURE_WIDTH:
        text = "\n".join([start, *(f"    {parameter}," for parameter in parameters), end])

    # These decorators change how the function is called.
    shown = {"classmethod", "staticmethod", "contextmanager", "asynccontextmanager", "command", "query"}
    return "".join(f"@{decorator}\n" for decorator in sorted(decorators_of(function) & shown)) + text


def signature_block(name: str, definitions: list[Definition]) -> str:
    """Returns a code block with the signature of a function, or with its overloads."""
    functions = functions_in(definitions)
    overloads = [function for function in functions if "overload" in decorators_of(function)]
    signatures = "\n".join(signature(name, function) for function in overloads or functions)
    return f"```python\n{signatures}\n```" if signatures else ""


def attribute_line(name: str, definitions: list[Definition]) -> str:
    """Returns the list item for a field or a property."""
    annotation: ast.expr | None = None
    text = next((one.comment for one in definitions if one.comment), "")
    match definitions[0].statement:
        case ast.FunctionDef() as getter:
            annotation = getter.returns
            text = markdown(ast.get_docstring(getter) or "")
        case ast.AnnAssign() as field:
            annotation = field.annotation

    item = f"`{name}`" + (f" (`{ast.unparse(annotation)}`)" if annotation else "") + (f": {text}" if text else "")
    has_paragraphs = "\n\n" in item
    return "- " + textwrap.indent(item, "    ").lstrip() + ("\n" if has_paragraphs else "")


def member_paragraphs(cls: type, options: dict[str, Any]) -> Iterator[str]:
    """Describes the attributes of a class, and then its methods."""
    attributes = []
    methods = []
    for name, definitions in selected_members(cls, options).items():
        heading = f"#### `{cls.__name__}.{name}`"
        member = inspect.getattr_static(cls, name, None)
        if is_method(definitions[0].statement):
            docstring = ast.get_docstring(functions_in(definitions)[-1]) or ""
            methods += [heading, signature_block(name, definitions), markdown(docstring)]
        elif inspect.isfunction(member) or isinstance(member, classmethod):
            methods += [heading, f"Another name for `{member.__name__}`."]
        else:
            attributes.append(attribute_line(name, definitions))

    if attributes:
        yield "Values:" if issubclass(cls, enum.Enum) else "Attributes:"
        yield "\n".join(attributes).rstrip()
    yield from methods


def derivation(cls: type) -> str:
    """Names the bases of an exception, unless `RaftError` is the only one."""
    bases = [f"`{base.__name__}`" for base in cls.__bases__ if issubclass(base, Exception)]
    return f"Derives from {' and '.join(bases)}." if bases not in ([], ["`RaftError`"]) else ""


def api_entry(entry: re.Match[str]) -> str:
    name = entry["name"]
    options = json.loads(entry["options"] or "{}")
    value = pkgutil.resolve_name(import_path(name))
    short_name = name.rpartition(".")[2].partition("(")[0]
    title = name if options.get("show_root_full_path") else short_name
    # Some unexported classes have a docstring only under `TYPE_CHECKING`.
    docstring = ast.get_docstring(find_class(name)[1]) if "*" in name else docstring_of(value)
    if not docstring:
        raise ValueError(f"{name} is in the reference, so it needs a docstring")

    paragraphs = [markdown(docstring)]
    if inspect.isclass(value):
        if options.get("merge_init_into_class"):
            paragraphs.insert(0, signature_block(short_name, members_of(value, inherited=True).get("__init__", [])))
        paragraphs += [derivation(value), *member_paragraphs(value, options)]
    elif inspect.isfunction(value):
        paragraphs.insert(0, signature_block(short_name, scope_of(value.__module__).get(value.__name__, [])))
    return "\n\n".join([f"{entry['comment']}\n### `{title}`", *filter(None, paragraphs)]) + "\n\n"


def escaped(text: str) -> str:
    """Returns plain text as one line of Markdown. Its code spans stay unchanged."""
    return re.sub(r"(`[^`]*`)|[*\[\\]|<", lambda m: m[1] or ("&lt;" if m[0] == "<" else f"\\{m[0]}"), one_line(text))


def help_paragraphs(text: str | None) -> Iterator[str]:
    for paragraph in filter(None, inspect.cleandoc(text or "").split("\n\n")):
        _, is_preformatted, lines = paragraph.partition("\b\n")
        yield f"```text\n{textwrap.dedent(lines)}\n```" if is_preformatted else escaped(paragraph)


def argument_usage(argument: click.Argument) -> str:
    name = (argument.name or "").upper()
    return argument.metavar or (name if argument.required else f"[{name}]") + ("..." if argument.nargs != 1 else "")


def option_line(option: click.Option) -> str:
    usage = ", ".join([*option.opts, *option.secondary_opts])
    if not option.is_flag:
        choices = "|".join(getattr(option.type, "choices", ()))
        usage += f" {option.metavar or choices or option.type.name.removesuffix(' range').upper()}"
    text = option.help or ""
    default = option.show_default if isinstance(option.show_default, str) else option.default
    if option.show_default and isinstance(default, (str, int, float)):
        text += f" Default: `{default}`."
    if option.required:
        text += " Required."
    return f"- `{usage}`: {escaped(text)}"


def command_paragraphs(command: click.Command, words: tuple[str, ...] = ()) -> Iterator[str]:
    """Describes a command and its subcommands. click's own help varies with its version and with the terminal."""
    children = sorted(command.commands.items()) if isinstance(command, click.Group) else []
    arguments = [argument_usage(one) for one in command.params if isinstance(one, click.Argument)]
    if isinstance(command, click.Group):
        arguments.append("[COMMAND]" if command.invoke_without_command else "COMMAND")
    options = [one for one in command.params if isinstance(one, click.Option) and not one.hidden]
    yield f"{'####' if len(words) > 1 else '###'} `{' '.join(words) or 'raftify_cli'}`"
    yield f"`{' '.join(['raftify_cli', *words, '[OPTIONS]', *arguments])}`"
    yield from help_paragraphs(command.help)
    yield "\n".join(option_line(one) for one in options if not words or one.opts[0] not in COMMON_OPTIONS)
    yield from help_paragraphs(command.epilog)
    for name, child in children:
        if not child.hidden:
            yield from command_paragraphs(child, (*words, name))


def generate(text: str) -> str:
    """Returns a page with its generated parts brought up to date."""
    text = ENTRY.sub(api_entry, text)
    introduction, marker, _ = text.partition(COMMANDS_MARKER)
    if marker:
        from raftify_ffi.cli._app import app

        text = introduction + marker + "\n\n".join(filter(None, command_paragraphs(app)))
    return text.rstrip("\n") + "\n"


def stale_pages() -> dict[Path, str]:
    """Returns the new text of each page that is out of date."""
    stale = {}
    for page in sorted((ROOT / "docs" / "reference").rglob("*.md")):
        old = page.read_text(encoding="utf-8")
        if (new := generate(old)) != old:
            stale[page] = new
    return stale


def main() -> None:
    for page, text in stale_pages().items():
        page.write_text(text, encoding="utf-8")
        print(f"updated {page.relative_to(ROOT)}")


if __name__ == "__main__":
    main()
