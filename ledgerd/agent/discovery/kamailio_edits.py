"""Plans the lines with which a Kamailio that records no calls yet includes ledger.cfg.

Source: docs/connect/kamailio.md, "An existing proxy".
"""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final

from ledgerd.agent.discovery.include_checks import (
    INCLUDE_NAME,
    SQLITE_MODULE_LINE,
    dialog_lines,
    find_proxy_files,
    matching_lines,
    uses_own_database,
)
from ledgerd.agent.discovery.proxy_advice import (
    RECORDS_REFUSALS,
    can_record_refusals,
    notes_on_refusals,
    notes_on_relay,
)
from ledgerd.agent.discovery.proxy_script import ProxyScript
from ledgerd.agent.discovery.source import CallSource, Posting, ScriptEdit, ScriptLine

UNSENT_FILE: Final = "/var/spool/kamailio/unsent.jsonl"
"""The default in ledger.cfg."""
_ANY_ROUTE: Final = r"(request_route|route|\w+_route)\s*(\{|\[|$)"
_MAIN_ROUTE: Final = r"(request_route|route)\s*(\{|$)"


def plan_include(script: ProxyScript, file: Path) -> CallSource | None:
    """Return the source that the proxy will be once it has the edits; None if the places for them cannot be found."""
    edits = tuple(_find_edits(script))
    if not edits:
        return None
    unsent = script.setting("LEDGER_UNSENT_FILE") or UNSENT_FILE
    edited = replace(
        script, lines=[*script.lines, *(replace(edit.line, text=new) for edit in edits for new in edit.added)]
    )
    refusals = () if can_record_refusals(script.lines) else notes_on_refusals(script, script.lines, "kamailio")
    return CallSource(
        "Kamailio, which does not record calls yet",
        {"kamailio-unsent": {"source": "kamailio", "follow": unsent}},
        notes=(*refusals, *notes_on_relay(script, script.lines)),
        proxy_files=find_proxy_files(edited, "kamailio", unsent),
        posting=Posting("kamailio", "LEDGER_", file, edits=edits),
    )


def _find_edits(script: ProxyScript) -> Iterator[ScriptEdit]:
    def find(pattern: str) -> list[ScriptLine]:
        return [line for line, _ in matching_lines(script.lines, pattern)]

    modules = find(r"loadmodule\b")
    main_routes = find(_MAIN_ROUTE)
    relays = find(r".*\bt_relay\w*\s*\(")
    if not (modules and main_routes and relays):
        return

    dialogs = dialog_lines(script, "kamailio")
    if dialogs and not uses_own_database(script) and "MOD_db_sqlite" not in script.defines:
        yield ScriptEdit(modules[0], (SQLITE_MODULE_LINE,))
    refusals = [f"#!define {RECORDS_REFUSALS}"] if can_record_refusals(script.lines) else []
    yield ScriptEdit(find(_ANY_ROUTE)[0], (*refusals, f'include_file "{INCLUDE_NAME}"', *dialogs), has_settings=True)

    # The lines of the main route follow its head, and Debian's begins with the sanity checks.
    body = script.lines[script.lines.index(main_routes[0]) + 1 :]
    first = next(line for line in body if line.text not in {"{", "route(REQINIT);"})
    yield ScriptEdit(first, ("route(LEDGER_REQUEST);",))
    for line in relays:
        yield ScriptEdit(line, ("route(LEDGER_CALL);",))
