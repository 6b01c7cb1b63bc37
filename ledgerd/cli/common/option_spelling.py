"""Makes errors name an option the way the user gave it: as an alias, an environment variable or a key in a file.

The code that raises an error always uses the option's flag, such as ``--data``.
"""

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
        # Newer releases of typer begin with this.
        error.message = error.message.removeprefix("Value error, ")
        if error.param and not error.param_hint and error.param.param_type_name == "option":
            flag = error.param.opts[0]
            error.param_hint = f"'{find_spellings().get(flag, flag)}'"
        raise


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
