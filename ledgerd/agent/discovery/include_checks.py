"""What the checks of ledger.cfg have in common for Kamailio and OpenSIPS."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from ledger.errors import ConfigError
from ledgerd.agent.discovery.dialog_store import SQLITE_SCHEME
from ledgerd.agent.discovery.proxy_script import ProxyScript
from ledgerd.agent.discovery.source import ProxyFiles, ScriptLine

INCLUDE_NAME: Final = "ledger.cfg"
SQLITE_MODULE_LINE: Final = 'loadmodule "db_sqlite.so"'
STATE_DIRECTORY: Final = Path("/var/lib")
UPDATE_PERIOD_S_MAX: Final = 5
_TEXT_SCHEMES: Final = ("text:", "dbtext:")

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


def unstored_dialogs(script: ProxyScript, platform: str) -> Iterator[str]:
    """Yield a conflict, with the lines that end it, if a restart or a crash would lose the calls in progress."""
    if not (problem := _find_dialog_problem(script.module_parameters(), platform)):
        return
    remedy = f"Put {SQLITE_MODULE_LINE} before your other modules, and these lines after the include"
    if uses_own_database(script):
        remedy = "Put these lines after the include, in place of your own"
    elif "DIALOG_DB" in script.defines and "INGEST_URL" in script.defines:
        yield f"{problem}. Remove your definition of DIALOG_DB"
        return
    yield f"{problem}. {remedy}:" + "".join(f"\n    {line}" for line in dialog_lines(script, platform))


def uses_own_database(script: ProxyScript) -> bool:
    """Return whether the dialog module has a database that can survive a crash."""
    url = script.module_parameters().get(("dialog", "db_url"), "")
    return bool(url) and not url.startswith(_TEXT_SCHEMES)


def dialog_lines(script: ProxyScript, platform: str) -> list[str]:
    """Return the parameters that a proxy needs in order to store its dialogs; none if it does."""
    if not _find_dialog_problem(script.module_parameters(), platform):
        return []
    # Kamailio drops the path's first slash, and would look for the file under its working directory.
    root = "/" if platform == "kamailio" else ""
    store = f'modparam("dialog", "db_url", "{SQLITE_SCHEME}{root}{STATE_DIRECTORY / platform}/dialogs.db")'
    return [
        *([] if uses_own_database(script) else [store]),
        'modparam("dialog", "db_mode", 2)',
        'modparam("dialog", "db_update_period", 1)',
        *(['modparam("dialog", "db_flush_vals_profiles", 1)'] if platform == "opensips" else []),
    ]


def _find_dialog_problem(parameters: Mapping[tuple[str, str], str], platform: str) -> str:
    def parameter(name: str, default: str = "0") -> str:
        return parameters.get(("dialog", name), default)

    mode = parameter("db_mode")
    url = parameter("db_url", "")
    period_s = parameter("db_update_period", "60")
    if platform == "opensips" and parameter("dialog_replication_cluster") != "0":
        # Another proxy has them. Kamailio's DMQ is not enough: it sends a dialog's variables only with the INVITE.
        return ""
    if mode == "0":
        return "dialogs are not stored, so a restart would lose every call in progress"
    if mode == "3" or url.startswith(_TEXT_SCHEMES):
        return "dialogs are written only at shutdown, so a crash would lose every call in progress"
    if mode == "2" and period_s.isdecimal() and int(period_s) > UPDATE_PERIOD_S_MAX:
        return f"dialogs are stored only every {period_s} seconds, so a crash would lose the latest calls"
    if platform == "kamailio" and mode == "1" and url.startswith(SQLITE_SCHEME):
        return "with db_mode 1, SQLite's lock would keep some dialogs from being stored"
    if platform == "opensips" and parameter("db_flush_vals_profiles") == "0":
        return "the values of dialogs are written only at shutdown, so a crash would lose every call in progress"
    return ""


def find_proxy_files(script: ProxyScript, platform: str, spool: str) -> ProxyFiles:
    """Return the files of a proxy that writes its CDRs to ``spool``."""
    url = script.module_parameters().get(("dialog", "db_url"), "")
    dialogs = Path("/", url.removeprefix(SQLITE_SCHEME).lstrip("/")) if url.startswith(SQLITE_SCHEME) else None
    return ProxyFiles(platform, Path(spool), dialogs)


def calls_route(lines: Sequence[ScriptLine], names: str) -> bool:
    """Return whether a line calls or arms a route. names: a regular expression."""
    pattern = re.compile(rf'\b(?:route|route_if_exists|t_on_\w+)\s*\(\s*"?(?:{names})"?\s*\)')
    return any(pattern.search(line.text) for line in lines)


def matching_lines(lines: Sequence[ScriptLine], pattern: str) -> list[tuple[ScriptLine, re.Match[str]]]:
    """Return the lines that start with a pattern."""
    return [(line, match) for line in lines if (match := re.match(pattern, line.text))]
