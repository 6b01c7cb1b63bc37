"""Builds the programs from their commands, with help texts, and imports a command only when it is used."""

import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from copy import copy
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Annotated, Any, ClassVar

import typer
from typer.core import TyperCommand, TyperGroup

from ledger.errors import LedgerError
from ledgerd.base.runtime.file_owner import find_service_directory, keep_owner, permission_errors
from ledgerd.base.runtime.process.service_manager import logs_to_journal, print_fatal
from ledgerd.cli.common.ca_file import add_ca_file_option
from ledgerd.cli.common.carrier_defaults import add_carrier_defaults
from ledgerd.cli.common.exit_status import exit_status_of
from ledgerd.cli.common.help_layout import HelpLayout
from ledgerd.cli.common.input_protection import protect_input_files
from ledgerd.cli.common.option_spelling import (
    ARGUMENTS_KEY,
    command_line_spellings,
    fields_as_options,
    options_as_given,
)
from ledgerd.cli.common.output import print_error
from ledgerd.setup.carrier_location import home_path, new_home_path, node_home_path

_UsageError: Any = typer.BadParameter.__base__
"""Typer does not export it, and some of its versions have their own copy of Click."""


class Command(HelpLayout, TyperCommand):
    """A command with the project's layout of the help."""

    def invoke(self, ctx: Any) -> Any:
        """Run the command. What root creates in the directory of a daemon goes to its owner."""
        with fields_as_options(self.params), ExitStack() as stack:
            for directory in _service_directories(ctx.params) if os.geteuid() == 0 else ():
                stack.enter_context(keep_owner(directory, only_changed=True))
            return super().invoke(ctx)


def _service_directories(parameters: Mapping[str, Any]) -> set[Path]:
    """Return the directories of daemons that a command may write to: the defaults, and those that it names."""
    home = parameters.get("home")
    values = [one for value in parameters.values() for one in (value if isinstance(value, list | tuple) else [value])]
    # Some paths are declared as text, such as a key that may also be a token's URI.
    named = (find_service_directory(Path(value)) for value in values if value and isinstance(value, str | Path))
    return {home_path(home), new_home_path(home), node_home_path(home), *filter(None, named)}


@contextmanager
def _usage_errors_for_journal() -> Iterator[None]:
    """Write the error for a unit's wrong option or variable with its priority, which typer would not."""
    try:
        yield
    except _UsageError as error:
        if not logs_to_journal():
            raise
        print_fatal(f"error: {error.format_message()}")
        sys.exit(error.exit_code)


class _Group(HelpLayout, TyperGroup):
    """A group whose commands accept ``-h``, and whose errors name options the way the user gave them."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.context_settings = {"help_option_names": ["--help", "-h"], **self.context_settings}

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse the arguments, and keep the program's whole command line for error messages."""
        ctx.meta.setdefault(ARGUMENTS_KEY, list(args))
        with _usage_errors_for_journal():
            return super().parse_args(ctx, args)

    def invoke(self, ctx: Any) -> Any:
        """Run the command."""
        with _usage_errors_for_journal(), options_as_given(lambda: command_line_spellings(ctx)):
            return super().invoke(ctx)


class CommandGroup(_Group):
    """A command group whose help shows the whole first sentence of each command, which typer would truncate."""

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        """Write the list of commands to the help text."""
        for command in self.commands.values():
            first = " ".join((command.help or "").partition("\n\n")[0].split())
            command.short_help = command.short_help or first.partition(". ")[0].removesuffix(".") + "."
        super().format_commands(ctx, formatter)


class LazyCommands(Mapping[str, Any]):
    """The commands of a group, each of which is imported only when it is used, for a faster start."""

    def __init__(self, import_paths: Mapping[str, str]) -> None:
        """import_paths: for each command, the module and name of its function or group, as ``module:name``."""
        self._import_paths = import_paths

    def __getitem__(self, name: str) -> Any:
        return _load_command(name, self._import_paths[name])

    def __iter__(self) -> Iterator[str]:
        return iter(self._import_paths)

    def __len__(self) -> int:
        return len(self._import_paths)


@cache
def _load_command(name: str, import_path: str) -> Any:
    module, _, attribute = import_path.partition(":")
    found = getattr(import_module(f"ledgerd.cli.{module}"), attribute)
    app = typer.Typer(rich_markup_mode=None)
    if isinstance(found, typer.Typer):
        app.add_typer(copy_group(found), name=name)
    else:
        app.command(name)(found)
    add_ca_file_option(app)
    complete_commands(app)
    return typer.main.get_group(app).commands[name]


def copy_group(group: typer.Typer) -> typer.Typer:
    """Return a copy of a group without subgroups, which a program can change without affecting other programs."""
    result = copy(group)
    result.registered_commands = [copy(info) for info in group.registered_commands]
    return result


def complete_commands(app: typer.Typer) -> None:
    """Give every command of ``app`` the carrier's defaults, input protection and the layout of the help."""
    add_carrier_defaults(app)
    protect_input_files(app)  # after the defaults, so that it sees the added --token-file
    _set_command_class(app)


def _set_command_class(app: typer.Typer) -> None:
    for info in app.registered_commands:
        info.cls = Command
    for group in app.registered_groups:
        if group.typer_instance is not None:
            _set_command_class(group.typer_instance)


class Program(_Group):
    """The commands of a program, listed in sections.

    Attributes:
        sections: by title, the commands, each with its import path (as in LazyCommands) and description.
    """

    sections: ClassVar[Mapping[str, Mapping[str, tuple[str, str]]]] = {}

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        places = {name: place for section in self.sections.values() for name, (place, _) in section.items()}
        self.commands = LazyCommands(places)  # type: ignore[assignment]

    def format_commands(self, ctx: Any, formatter: Any) -> None:  # noqa: ARG002 - as typer calls it
        """Write the list of commands to the help text, by section."""
        for title, commands in self.sections.items():
            with formatter.section(title):
                formatter.write_dl([(name, purpose) for name, (_, purpose) in commands.items()])


def command_group(purpose: str) -> typer.Typer:
    """Return an empty group of commands. ``purpose``: the first sentence of its help."""
    return typer.Typer(cls=CommandGroup, rich_markup_mode=None, no_args_is_help=True, help=purpose)


def _print_version(context: typer.Context, is_asked: bool) -> None:
    if not is_asked:
        return
    from ledgerd.base.runtime.program_version import program_version

    typer.echo(f"{context.find_root().info_name} {program_version()}")
    raise typer.Exit


# Eager: --version works without the arguments that the command otherwise requires.
Version = Annotated[
    bool, typer.Option("--version", callback=_print_version, is_eager=True, help="Show the version and exit.")
]


def make_program(commands: type[TyperGroup], purpose: str, elsewhere: str = "") -> typer.Typer:
    """Return a program with these commands. elsewhere: a sentence on related tasks in other programs."""
    app = typer.Typer(
        cls=commands,
        add_completion=False,
        rich_markup_mode=None,
        pretty_exceptions_enable=False,
        no_args_is_help=True,
        help=purpose,
        epilog=f"Run COMMAND --help for help on a command. {elsewhere}".strip(),
    )

    @app.callback()
    def _root(_version: Version = False) -> None:
        """Take the options that come before a command."""

    return app


def run_program(app: typer.Typer) -> None:
    """Run a program. Exit status: 0 for success, 1 for errors, 2 for a wrong command line, 5 for a refused PIN."""
    try:
        with permission_errors():
            app()
    except LedgerError as error:
        print_error(error)
        sys.exit(exit_status_of(error))
