"""The help texts that users see."""

import typer

HELP_OPTIONS = ["--help", "-h"]
"""As in the programs. A command keeps the names from its first context, and all tests of a process share commands."""


def visible_commands(commands):
    """Return the commands that their parents list, by their words."""
    hidden = tuple(f"{words} " for words, command in commands.items() if command.hidden or words.endswith("TARGET"))
    return {words: command for words, command in commands.items() if not f"{words} ".startswith(hidden)}


def visible_helps(commands):
    """Return the help of every command that its parents list, by its words."""
    return {
        words: command.get_help(typer.Context(command, info_name=words, help_option_names=HELP_OPTIONS))
        for words, command in visible_commands(commands).items()
    }
