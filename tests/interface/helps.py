"""The help texts that users see."""

import typer

HELP_OPTIONS = ["--help", "-h"]
"""As in the programs. A command keeps the names from its first context, and all tests of a process share commands."""


def visible_helps(commands):
    """Return the help of every command, by its words."""
    return {
        words: command.get_help(typer.Context(command, info_name=words, help_option_names=HELP_OPTIONS))
        for words, command in commands.items()
    }
