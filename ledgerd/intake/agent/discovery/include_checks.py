"""What the checks of ledger.cfg have in common for Kamailio and OpenSIPS."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from ledger.errors import ConfigError
from ledgerd.intake.agent.discovery.proxy_script import ProxyScript, ScriptLine

INCLUDE_NAME: Final = "ledger.cfg"
DEFAULT_DIALOG_TIMEOUT_S: Final = 12 * 3600
USUAL_DIALOG_TIMEOUT_S: Final = 4 * 3600

_MARKER: Final = "route[LEDGER_DESCRIBE_CALL]"
"""Identifies ledger.cfg, whatever the user has named it."""


def uses_include(script: ProxyScript) -> bool:
    """Return whether a configuration includes ledger.cfg, even if that file is missing."""
    return _MARKER in script.text or any(file.name == INCLUDE_NAME for file in script.missing_files)


def own_lines(script: ProxyScript, platform: str) -> tuple[list[ScriptLine], list[ScriptLine]]:
    """Return the user's lines before and after the include. Raises ConfigError if ledger.cfg is missing."""
    for file in script.missing_files:
        if file.name == INCLUDE_NAME:
            hint = f"Create it with: ledgerctl template {platform}/{INCLUDE_NAME} > {file}"
            raise ConfigError("the included file does not exist", where=str(file), hint=hint)
    include = next(line.file for line in script.lines if _MARKER in line.text)
    start = next(index for index, line in enumerate(script.lines) if line.file == include)
    return script.lines[:start], [line for line in script.lines[start:] if line.file != include]


def raise_conflicts(conflicts: Iterable[str], platform: str, where: str) -> None:
    """Raise ConfigError with a list of all conflicts, if there are any."""
    if listed := "".join(f"\n- {conflict}" for conflict in conflicts):
        hint = f'See "Conflicts" in docs/connect/{platform}.md:{listed}'
        raise ConfigError(f"the configuration conflicts with {INCLUDE_NAME}", where=where, hint=hint)


def common_conflicts(script: ProxyScript, own: Sequence[ScriptLine]) -> Iterator[str]:
    """Yield the conflicts that both proxies can have."""
    # A proxy that hides its topology stays in the dialog through its Contact header.
    if not any(re.search(r"record_route|\btopology_hiding\s*\(", line.text) for line in own):
        yield "record_route() is never called, so each BYE would bypass the proxy. Call it for every new INVITE"
    definitions = [match[0] for _, match in matching_lines(script.lines, r"route\[LEDGER_\w+\]")]
    for line, match in matching_lines(own, r"route\[LEDGER_\w+\]"):
        if definitions.count(match[0]) > 1:
            yield f"{line.location}: {INCLUDE_NAME} also defines {match[0]}. Rename yours"


def notes_on_dialogs(script: ProxyScript, platform: str) -> Iterator[str]:
    """Yield a note if a restart would lose calls, and one if a lost BYE would produce a very long call."""
    parameters = script.module_parameters()
    if parameters.get(("dialog", "db_mode"), "0") == "0":
        yield (
            "dialog: dialogs are not stored, so the calls in progress get no CDR if the proxy restarts. See "
            f"docs/connect/{platform}.md, Store dialogs"
        )
    elif parameters["dialog", "db_mode"] == "3":
        yield (
            "dialog: set db_mode to 1, or the calls in progress get no CDR if the proxy crashes. See "
            f"docs/connect/{platform}.md, Store dialogs"
        )
    timeout = parameters.get(("dialog", "default_timeout"), str(DEFAULT_DIALOG_TIMEOUT_S))
    if timeout.isdecimal() and int(timeout) > USUAL_DIALOG_TIMEOUT_S:
        yield (
            f"dialog: a call whose BYE is lost is recorded as lasting {int(timeout) / 3600:.3g} hours. Lower "
            "default_timeout, or enable session timers or keep-alives"
        )


def calls_route(lines: Sequence[ScriptLine], names: str) -> bool:
    """Return whether a line calls or arms a route. names: a regular expression."""
    pattern = re.compile(rf'\b(?:route|route_if_exists|t_on_\w+)\s*\(\s*"?(?:{names})"?\s*\)')
    return any(pattern.search(line.text) for line in lines)


def matching_lines(lines: Sequence[ScriptLine], pattern: str) -> list[tuple[ScriptLine, re.Match[str]]]:
    """Return the lines that start with a pattern."""
    return [(line, match) for line in lines if (match := re.match(pattern, line.text))]
