"""Makes errors name an option the way the user gave it: as an alias, an environment variable or a key in a file.

The code that raises an error always uses the option's flag, such as ``--data``. A server uses its request field.
"""

import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

import typer

from ledger.errors import LedgerError
from ledger.texts import Setting, Text

ARGUMENTS_KEY: Final = "ledgerd.arguments"
"""The key in a context's ``meta`` under which a program keeps its unparsed command line."""
_FLAG: Final = re.compile(r"(?:^|(?<=, )|(?<= or ))--[a-z0-9-]+(?=$|[ ,])")


@contextmanager
def options_as_given(find_spellings: Callable[[], Mapping[str, str]]) -> Iterator[None]:
    """Rename the options in errors raised inside the ``with`` block.

    Args:
        find_spellings: returns how the user gave each option, by flag. Only called if there is an error.
    """
    try:
        yield
    except LedgerError as error:
        if _FLAG.search(error.where):
            spellings = find_spellings()
            error.where = _FLAG.sub(lambda flag: spellings.get(flag[0], flag[0]), error.where)
            error.args = (error.sentence(),)
        raise
    except typer.BadParameter as error:
        # Newer releases of typer begin with this.
        error.message = error.message.removeprefix("Value error, ")
        if error.param and not error.param_hint and error.param.param_type_name == "option":
            flag = error.param.opts[0]
            error.param_hint = f"'{find_spellings().get(flag, flag)}'"
        raise


@contextmanager
def fields_as_options(parameters: Iterable[Any]) -> Iterator[None]:
    """Name a command's options instead of request fields in a server's hint, for errors inside the ``with`` block."""
    try:
        yield
    except LedgerError as error:
        # Only an ApiFault has a problem document. Importing that class would slow down the start of every command.
        problem = getattr(error, "problem", {})
        if hint := _hint_with_options(problem, parameters):
            error.replace_hint(hint)
        raise


def _hint_with_options(problem: Mapping[str, Any], parameters: Iterable[Any]) -> Text | None:
    """Return a problem's hint with an option for each field that has one; None if its parts are not the whole hint."""
    parts = problem.get("hint_parts")
    if not isinstance(parts, list) or not all(isinstance(part, dict) for part in parts):
        return None
    options = {
        name: parameter.opts[0]
        for parameter in parameters
        if parameter.param_type_name == "option"
        for name in (parameter.name, *(flag.lstrip("-").replace("-", "_") for flag in parameter.opts))
    }
    for_api = []
    for_command = []
    for part in parts:
        text, field, value = (str(part.get(key, "")) for key in ("text", "field", "value"))
        for_api.append(text or (f"{field}={value}" if value else field))
        for_command.append(str(Setting(field, value, option=options[field])) if field in options else for_api[-1])
    # The parts are made for pages, so they lack any shell command that the hint has.
    if "".join(for_api) != problem.get("hint"):
        return None
    return Text(" ".join("".join(for_command).splitlines()))


def command_line_spellings(context: Any) -> dict[str, str]:
    """Return the flag or environment variable that set each option of the running command, by each of its flags."""
    root = context.find_root()
    command = root.command
    typed = set()
    for argument in root.meta[ARGUMENTS_KEY]:
        if argument.startswith("--"):
            typed.add(argument.partition("=")[0])
        else:
            command = getattr(command, "commands", {}).get(argument, command)
    spellings: dict[str, str] = {}
    for parameter in command.params:
        variables = [parameter.envvar] if isinstance(parameter.envvar, str) else parameter.envvar or []
        given = [flag for flag in parameter.opts if flag in typed]
        given += [variable for variable in variables if os.environ.get(variable)]
        if given:
            spellings |= dict.fromkeys(parameter.opts, given[0])
    return spellings
