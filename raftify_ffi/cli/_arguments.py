"""Checks that apply to the command line of every command: misplaced options, and paths."""

import os
import sys
from collections.abc import Mapping, Sequence
from typing import Any

import click

from .._model.paths import expand_path
from . import _endpoints
from ._exit import InvalidUsage


class ShowHelp(Exception):
    """Ends an incomplete command line with the help of its command, and the exit code for a usage error."""

    def __init__(self, context: click.Context, reason: str | None = None) -> None:
        super().__init__(reason)
        self.context = context
        self.reason = reason


def checked(context: click.Context, words: Sequence[str]) -> list[str]:
    """Returns the words of a command line for click to parse, with a placeholder for an omitted address. Raises if
    click would take an option for data.

    click takes any word as the value of an option. Commands that accept values such as `-5` also stop parsing
    options at their first argument. In both places, `--help` would be written to the cluster or to disk.
    """
    command = context.command
    options = {
        name: option
        for option in command.get_params(context)
        if isinstance(option, click.Option)
        for name in (*option.opts, *option.secondary_opts)
    }
    if isinstance(command, click.Group) and command.no_args_is_help and not words:
        raise ShowHelp(context)
    words, at = list(words), 0
    lacks_address = any(isinstance(one, _endpoints.Address) for one in command.params)
    while at < len(words) and words[at] != "--":
        word = _last_short_option(words[at], options)
        if word in context.help_option_names:
            return words
        if word in options and not options[word].is_flag:
            at += 1
            if at == len(words):
                return words  # click reports the missing value
            if words[at] in context.help_option_names:
                literal = f"{max(options[word].opts, key=len)}={words[at]}"
                raise ShowHelp(context, f"nothing was done; to pass {words[at]} as a value, write {literal}")
        elif not word.startswith("-") or word == "-":
            if isinstance(command, click.Group):
                inner = command.get_command(context, word)
                if inner is None:
                    break
                inner_context = click.Context(inner, context, info_name=word, **inner.context_settings)
                return [*words[: at + 1], *checked(inner_context, words[at + 1 :])]
            if lacks_address:
                words[at:], lacks_address = _endpoints.with_address(command, words[at:]), False
            if not context.allow_interspersed_args:
                return [*words[:at], *_checked_values(context, words[at:], set(options))]
        at += 1
    if lacks_address:
        words[at + 1 :] = _endpoints.with_address(command, words[at + 1 :])
    return words


def _last_short_option(word: str, options: Mapping[str, click.Option]) -> str:
    """Returns `-o` for combined options such as `-ro`, because the last one may take the next word as its value."""
    names = [f"-{letter}" for letter in word[1:]] if word.startswith("-") else []
    if names and all(name in options for name in names) and all(options[name].is_flag for name in names[:-1]):
        return names[-1]
    return word


def _checked_values(context: click.Context, words: Sequence[str], options: set[str]) -> list[str]:
    """Returns the arguments of a command whose options must come first."""

    def is_option(word: str) -> bool:
        if word in ("--file", "--endpoints") and words[0] != _endpoints.OMITTED:
            return False  # scripts that pass an address may rely on these being values
        return (word.partition("=")[0] if word.startswith("--") else word) in options

    arguments = [one for one in context.command.params if isinstance(one, click.Argument)]
    # `--file PATH` may take the place of VALUE. It has one word more, so no value can be mistaken for it.
    has_extra_word = arguments[-1].name == "value" and len(words) == len(arguments) + 1 and "--" not in words
    if has_extra_word and words[-2] == "--file":
        return [*words[-2:], *_checked_values(context, words[:-2], options)]
    # The words after the name of a program are that program's own.
    own = words[: len(arguments)] if arguments[-1].name == "program" else words
    separator = own.index("--") if "--" in own else len(own)
    misplaced = [word for word in own[:separator] if is_option(word)]
    for word in misplaced:
        if word in context.help_option_names:
            raise ShowHelp(context, f"nothing was done; to pass {word} as a value, put -- before it")
    if misplaced:
        raise click.UsageError(
            f"{misplaced[0]}: options must come before ADDR and the other arguments; to pass it as a value, put -- "
            "before it",
            context,
        )
    # `--` is a valid value too, so it is a separator only where the line would otherwise be rejected.
    too_many = arguments[-1].nargs == 1 and len(words) > len(arguments)
    if too_many or any(map(is_option, own[separator:])):
        return [*words[:separator], *words[separator + 1 :]]
    return list(words)


def path_or_stream(_context: click.Context, parameter: click.Parameter, value: Any) -> Any:
    """A callback for a parameter that takes a file, or `-` for stdin or stdout. Expands `~`."""
    name = parameter.opts[-1] if isinstance(parameter, click.Option) else parameter.human_readable_name
    return None if value is None else expand_path(name, value)


def not_a_stream(_context: click.Context, _parameter: click.Parameter, value: Any) -> Any:
    """A callback that rejects `-` for a parameter that cannot be stdin or stdout."""
    if value == "-" and not os.path.exists(value):
        raise click.BadParameter("this must be a path, not stdin or stdout; for the name -, write ./-")
    return value


def path(context: click.Context, parameter: click.Parameter, value: Any) -> Any:
    """A callback for a parameter that takes one or more paths. Expands `~` and rejects `-`."""
    if isinstance(value, tuple):
        return tuple(path(context, parameter, one) for one in value)
    return path_or_stream(context, parameter, not_a_stream(context, parameter, value))


def read_bytes(path: str, limit: int = -1) -> bytes:
    """Returns up to `limit` bytes of a file, or of stdin for `-`."""
    if path == "-":
        if sys.stdin is None:
            raise InvalidUsage("stdin is closed; pass a readable file")
        return sys.stdin.buffer.read(limit)
    try:
        with open(path, "rb") as file:
            return file.read(limit)
    except OSError as error:
        raise InvalidUsage(f"{path}: {error.strerror}; pass a readable file") from error
