"""Adds a command-line option for each option of a service's configuration.

Source: docs/reference/configuration.md, "Options"; docs/reference/configuration.md, "A separate agent".
"""

import inspect
from collections.abc import Callable, Mapping
from dataclasses import Field
from pathlib import Path
from typing import Annotated, Any

import typer

from ledgerd.cli.common.options import set_parameters
from ledgerd.setup.config.option_values import parse_bool
from ledgerd.setup.config.options import option_fields, option_name

ConfigFile = Annotated[
    Path | None, typer.Option("--config", help="Configuration file (TOML); it can set any of these options.")
]


def add_config_options(kind: type[Any]) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Return a decorator that gives a command all options of a configuration class as command-line options.

    The command receives their values as the argument ``flags``.
    """
    flags = [_make_parameter(each) for each in option_fields(kind) if each.metadata["help"]]

    def decorate(command: Callable[..., None]) -> Callable[..., None]:
        own = [each for each in inspect.signature(command).parameters.values() if each.name != "flags"]

        def run(**options: Any) -> None:
            given = {option_name(flag.name): options.pop(flag.name) for flag in flags}
            command(**options, flags=given)

        run.__doc__ = command.__doc__
        run.__name__ = command.__name__
        parameters = [each.replace(kind=inspect.Parameter.KEYWORD_ONLY) for each in own] + flags
        return set_parameters(run, parameters)

    return decorate


def _make_parameter(option: Field[Any]) -> inspect.Parameter:
    about: Mapping[str, Any] = option.metadata
    default = about["default"] or (str(option.default) if option.default else "")
    text = about["help"] + (f" [default: {default}]" if default else "")
    kind: Any = bool | None if about["parse"] is parse_bool else str | None
    # Without a name, typer derives --NAME and for a boolean also --no-NAME.
    names = [f"--{option_name(option.name)}"] if option_name(option.name) != option.name else []
    annotation = Annotated[kind, typer.Option(*names, help=text)]
    return inspect.Parameter(option.name, inspect.Parameter.KEYWORD_ONLY, default=None, annotation=annotation)
