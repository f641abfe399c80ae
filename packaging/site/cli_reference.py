"""Prints the help of every `raftify_cli` command as Markdown, for docs/reference/cli.md."""

from __future__ import annotations

import click

from raftify_ffi.cli._app import app

HELP_WIDTH = 78


def print_command(command: click.Command, name: str, parent: click.Context | None = None) -> None:
    context = click.Context(command, parent, name, terminal_width=HELP_WIDTH, **command.context_settings)
    words = context.command_path.split()[1:]
    print(f"{'###' if len(words) > 1 else '##'} `{' '.join(words) or name}`\n")
    print(f"```text\n{context.get_help()}\n```\n")
    if isinstance(command, click.Group):
        for child_name in command.list_commands(context):
            child = command.get_command(context, child_name)
            if child is not None and not child.hidden:
                print_command(child, child_name, context)


if __name__ == "__main__":
    print_command(app, "raftify_cli")
