"""Keeps commands from overwriting a file that they read, or from writing two results to one file."""

import functools
import inspect
import os
from collections.abc import Callable, Iterator, Mapping
from itertools import product
from typing import Any, Final

import typer

from ledger.errors import ConfigError
from ledgerd.cli.common.options import set_parameters, typer_parameters

OUTPUT_PARAMETERS: Final = frozenset(
    {
        "out",
        "destination",
        "json",
        "json_file",
        "differences",
        "html",
        "xlsx",
        "pdf",
        "save_checkpoint",
        "resume",
        "save_profile",
    }
)
"""Names of parameters with a file that the command may replace. Any other file on a command line is an input."""
COMMAND_OUTPUTS: Final = {"connect": {"config"}}
"""Further outputs of single commands, whose names stand for inputs elsewhere."""
UPDATED_IN_PLACE: Final = frozenset({("save_checkpoint", "since"), ("json_file", "since"), ("save_profile", "profile")})
"""Outputs that are meant to replace an input, each with that input."""
DEFAULT_INPUTS: Final = {"genesis": "genesis.json"}
"""The file that a command reads if such a parameter is not given."""


class OutputRefused(ConfigError):
    """An output file would replace another file of the command. Not even the report of this error is written there."""


def protect_input_files(app: typer.Typer) -> None:
    """Make every command of ``app`` check its output files before it runs."""
    for info in app.registered_commands:
        if info.callback is not None:
            outputs = OUTPUT_PARAMETERS | COMMAND_OUTPUTS.get(info.callback.__name__, set())
            if outputs & inspect.signature(info.callback).parameters.keys():
                info.callback = _with_check(info.callback, outputs)
    for group in app.registered_groups:
        if group.typer_instance is not None:
            protect_input_files(group.typer_instance)


def _with_check(command: Callable[..., None], outputs: frozenset[str]) -> Callable[..., None]:
    @functools.wraps(command)
    def run(**options: Any) -> None:
        _check_outputs(options, outputs)
        command(**options)

    return set_parameters(run, typer_parameters(command))


def _check_outputs(options: Mapping[str, Any], outputs: frozenset[str]) -> None:
    """Raise ConfigError if an output is the same file as an input or another output, under whatever name."""
    paths = list(_paths_in(options))
    for (name, path), (other_name, other_path) in product((pair for pair in paths if pair[0] in outputs), paths):
        if name == other_name or (name, other_name) in UPDATED_IN_PLACE:
            continue
        if other_name not in outputs and is_same_file(path, other_path):
            raise OutputRefused(
                "the output would overwrite an input file", where=path, hint="Choose another name for the output"
            )
        if other_name in outputs and (is_same_file(path, other_path) or is_same_new_file(path, other_path)):
            raise OutputRefused(
                "two outputs refer to the same file", where=path, hint="Choose a different name for each output"
            )


def _paths_in(options: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield each value that may be a path, with the name of its parameter."""
    for name, given in options.items():
        value = given or DEFAULT_INPUTS.get(name)
        for item in value if isinstance(value, list | tuple) else [value]:
            if isinstance(item, str | os.PathLike) and os.fspath(item) not in {"", "-"}:
                yield name, os.fspath(item)


def is_same_file(first: str, second: str) -> bool:
    """Return whether two texts name one existing file."""
    # Unlike Path.is_file, this returns False for any text that is not a valid path, such as a long token.
    return os.path.isfile(first) and os.path.isfile(second) and os.path.samefile(first, second)  # noqa: PTH113, PTH121


def is_same_new_file(first: str, second: str) -> bool:
    """Return whether two texts name one file that does not exist yet."""
    return not os.path.lexists(first) and os.path.realpath(first) == os.path.realpath(second)
