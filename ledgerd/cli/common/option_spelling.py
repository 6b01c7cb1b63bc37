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
FORMER_FLAGS: Final = frozenset({"--key", "--words", "--for-arbiter", "--node-key", "--submit-key", "--govern-key"})
"""Flags that an option keeps after its present one, so that scripts continue to work. The help omits them."""
_FLAG: Final = re.compile(r"(?:^|(?<=, )|(?<= or ))--[a-z0-9-]+(?=$|[ ,])")


def current_flags(option: Any) -> list[str]:
    """Return the flags of an option, without those that it had in earlier releases."""
    return [option.opts[0], *(flag for flag in option.opts[1:] if flag not in FORMER_FLAGS)]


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
    normalise = root.token_normalize_func or str
    command = root.command
    typed = {}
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
