"""Makes errors name an option the way the user gave it: as an alias, an environment variable or a key in a file.

The code that raises an error always uses the option's flag, such as ``--data``.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

import typer

from ledger.errors import LedgerError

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
        if error.param and not error.param_hint and (spelling := find_spellings().get(error.param.opts[0])):
            error.param_hint = f"'{spelling}'"
        raise


def command_line_spellings(context: Any) -> dict[str, str]:
    """Return the flag or environment variable that set each option of the running command, by each of its flags."""
    root = context.find_root()
    normalise = root.token_normalize_func or str
    command, typed = root.command, {}
    for argument in root.meta[ARGUMENTS_KEY]:
        if argument.startswith("--"):
            flag = argument.partition("=")[0]
            typed[f"--{normalise(flag[2:])}"] = flag
        else:
            command = getattr(command, "commands", {}).get(normalise(argument), command)
    spellings: dict[str, str] = {}
    for parameter in command.params:
        variables = [parameter.envvar] if isinstance(parameter.envvar, str) else parameter.envvar or []
        given = [typed[flag] for flag in parameter.opts if flag in typed]
        given += [variable for variable in variables if os.environ.get(variable)]
        if given:
            spellings |= dict.fromkeys(parameter.opts, given[0])
    return spellings
