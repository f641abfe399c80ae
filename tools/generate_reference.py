"""Copies docstrings and the CLI's help into docs/reference, so that it is readable without building the site.

Run it with `make reference`. A page asks for an entry with a comment, which may have mkdocstrings' options as JSON:

    <!-- api: raftify_ffi.Table {"members": ["scan"]} -->

The text from there to the next such comment or `##` heading is generated. The site shows mkdocstrings' full entry
instead. A class that is not exported is named like `raftify_ffi.kit.*.Entry`, so that its module can move. If several
classes have that name, add its bases: `raftify_ffi.kit.*.Contents(dict)`.

The site's hook also loads this file, in an environment without the package, so import the package only in functions.
"""

from __future__ import annotations

import ast
import dataclasses
import inspect
import json
import pkgutil
import re
import textwrap
from collections.abc import Iterator
from functools import cached_property
from pathlib import Path
from typing import Any

import click

ROOT = Path(__file__).resolve().parents[1]
ENTRY = re.compile(
    r"^(?P<comment><!-- api: (?P<name>\S+)(?: (?P<options>\{[^\n]*\}))? -->)$.*?(?=^<!-- api: |^## |\Z)",
    re.MULTILINE | re.DOTALL,
)
COMMANDS_MARKER = "<!-- generated: commands -->\n"
#: These pages show whole docstrings and attributes. The others show summaries and methods.
DETAILED_PAGES = ("errors.md", "events.md")
#: Only the root command lists these options.
COMMON_OPTIONS = ("--endpoints",)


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


def summary(docstring: str) -> str:
    return one_line(docstring.partition("\n\n")[0])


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


def method_lines(cls: type, options: dict[str, Any]) -> Iterator[str]:
    """Yields a list item for each public method or property that has a docstring."""
    names = options.get("members", dir(cls) if options.get("inherited_members") else vars(cls)) or ()
    for name in sorted(name for name in names if not name.startswith("_")):
        member = inspect.getattr_static(cls, name, None)
        is_property = isinstance(member, (property, cached_property))
        is_method = (callable(member) or isinstance(member, classmethod)) and not inspect.isclass(member)
        if (is_property or is_method) and (text := summary(docstring_of(member))):
            yield f"- `{name}{'' if is_property else '()'}`: {text}"


def attribute_lines(cls: type) -> Iterator[str]:
    """Yields a list item for each field of a dataclass, or for each attribute that has a `#:` comment."""
    commented = re.findall(r"((?:^ *#: .*\n)+) *(?:self\.)?([a-z]\w*)", inspect.getsource(cls), re.MULTILINE)
    comments = {name: f": {one_line(comment.replace('#:', ''))}" for comment, name in commented}
    if dataclasses.is_dataclass(cls):
        for field in dataclasses.fields(cls):
            yield f"- `{field.name}` (`{field.type}`){comments.get(field.name, '')}"
    else:
        yield from (f"- `{name}`{comment}" for name, comment in comments.items())


def api_entry(entry: re.Match[str], *, detailed: bool) -> str:
    name, options = entry["name"], json.loads(entry["options"] or "{}")
    value = pkgutil.resolve_name(import_path(name))
    title = name if options.get("show_root_full_path") else name.rpartition(".")[2].partition("(")[0]
    # Some unexported classes have a docstring only under `TYPE_CHECKING`.
    docstring = ast.get_docstring(find_class(name)[1]) if "*" in name else docstring_of(value)
    if not docstring:
        raise ValueError(f"{name} is in the reference, so it needs a docstring")
    if detailed:
        # Python 3.10 has two classes named TimeoutError.
        bases = list(dict.fromkeys(f"`{base.__name__}`" for base in value.__bases__ if issubclass(base, Exception)))
        derivation = f"Derives from {' and '.join(bases)}." if bases not in ([], ["`RaftError`"]) else ""
        paragraphs = [docstring, derivation, "\n".join(attribute_lines(value))]
    else:
        paragraphs = [summary(docstring), "\n".join(method_lines(value, options)) if inspect.isclass(value) else ""]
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


def generate(text: str, *, detailed: bool) -> str:
    """Returns a page with its generated parts brought up to date."""
    text = ENTRY.sub(lambda entry: api_entry(entry, detailed=detailed), text)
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
        if (new := generate(old, detailed=page.name in DETAILED_PAGES)) != old:
            stale[page] = new
    return stale


def main() -> None:
    for page, text in stale_pages().items():
        page.write_text(text, encoding="utf-8")
        print(f"updated {page.relative_to(ROOT)}")


if __name__ == "__main__":
    main()
