"""Checks how a Kamailio configuration uses ledger.cfg, and names what conflicts with it.

Source: docs/connect/kamailio.md, "Conflicts".
"""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from ledgerd.agent.discovery.include_checks import (
    INCLUDE_NAME,
    calls_route,
    common_conflicts,
    find_proxy_files,
    matching_lines,
    own_lines,
    raise_conflicts,
    unstored_dialogs,
)
from ledgerd.agent.discovery.proxy_advice import notes_on_refusals, notes_on_relay
from ledgerd.agent.discovery.proxy_script import ProxyScript
from ledgerd.agent.discovery.source import CallSource, Posting, ScriptLine

OWN_EVENTS: Final = "LEDGER_OWN_DIALOG_EVENTS"
DIALOG_EVENTS: Final = ("start", "end", "failed")
LOOPS_MIN: Final = 100
"""The iterations that the loops in ledger.cfg need, which is the default of max_while_loops."""
DEFAULT_BUFFER_SIZE: Final = "8192"

_REQUIRED_CALLS: Final = {
    "LEDGER_REQUEST|LEDGER_HANG_UP": "route(LEDGER_REQUEST) is never called. Call it at the start of request_route",
    "LEDGER_CALL|LEDGER_DESCRIBE_CALL": "route(LEDGER_CALL) is never called. Call it just before t_relay()",
}
"""The supplied kamailio.cfg calls the second route of each pair."""
_MUST_FOLLOW: Final = r"(reply_route|onreply_route|onsend_route)\s*(\{|$)"
_MUST_PRECEDE: Final = r'#!(?:define|trydef)\s+(LEDGER_\w+)|loadmodule\W+(?:[^"]*/)?(rtpengine|dialog)\b'


def read_kamailio_include(script: ProxyScript, where: str) -> CallSource:
    """Return the source for a Kamailio that includes ledger.cfg.

    Raises:
        ConfigError: with every conflict that would stop Kamailio or lose CDRs.
    """
    raise_conflicts(_find_conflicts(script), "kamailio", where)
    unsent = script.setting("LEDGER_UNSENT_FILE")
    watch = {"kamailio-unsent": {"source": "kamailio", "follow": unsent}} if unsent else {}
    files = find_proxy_files(script, "kamailio", unsent) if unsent else None
    prefix = "" if "INGEST_URL" in script.defines else "LEDGER_"
    url = script.setting("LEDGER_INGEST_URL")
    posting = Posting("kamailio", prefix, Path(where), url, script.setting("LEDGER_INGEST_TOKEN"))
    notes = tuple(_notes(script))
    return CallSource("Kamailio posts its CDRs over HTTP", watch, notes=notes, proxy_files=files, posting=posting)


def foreseen_conflicts(script: ProxyScript) -> list[str]:
    """Return what would conflict with ledger.cfg in a configuration that does not include it yet."""
    return [*_duplicate_events(script.lines), *_unsuitable_settings(script, script.lines)]


def _find_conflicts(script: ProxyScript) -> Iterator[str]:
    before, after = own_lines(script, "kamailio")
    own = [*before, *after]
    yield from (problem for routes, problem in _REQUIRED_CALLS.items() if not calls_route(own, routes))
    yield from _missing_event_calls(own) if OWN_EVENTS in script.defines else _duplicate_events(own)
    for line, match in matching_lines(before, _MUST_FOLLOW):
        yield f"{line.location}: {match[1]} can hide messages from {INCLUDE_NAME}. Move it below the include"
    for line, match in matching_lines(after, _MUST_PRECEDE):
        yield f"{line.location}: {INCLUDE_NAME} needs {match[1] or match[2]} earlier. Move this line above the include"
    yield from common_conflicts(script, own)
    yield from _unsuitable_settings(script, own)
    yield from unstored_dialogs(script, "kamailio")


def _duplicate_events(lines: Sequence[ScriptLine]) -> Iterator[str]:
    for line, match in matching_lines(lines, rf"event_route\s*\[\s*dialog:({'|'.join(DIALOG_EVENTS)})\s*\]"):
        yield (
            f"{line.location}: {INCLUDE_NAME} also defines event_route[dialog:{match[1]}]. Define {OWN_EVENTS}, and "
            f"call route(LEDGER_DIALOG_{match[1].upper()}) from yours"
        )


def _missing_event_calls(own: Sequence[ScriptLine]) -> Iterator[str]:
    for event in DIALOG_EVENTS:
        route = f"LEDGER_DIALOG_{event.upper()}"
        if not calls_route(own, route):
            yield f"{OWN_EVENTS} is defined, but route({route}) is never called. Call it in event_route[dialog:{event}]"


def _unsuitable_settings(script: ProxyScript, own: Sequence[ScriptLine]) -> Iterator[str]:
    """Yield the settings under which ledger.cfg cannot work. It never overrides them."""
    core = {
        match[1]: int(value)
        for _, match in matching_lines(own, r"(max_while_loops|pv_buffer_size)\s*=\s*(\w+)")
        if (value := script.value(match[2])).isdecimal()
    }
    if 0 < core.get("max_while_loops", LOOPS_MIN) < LOOPS_MIN:
        yield f"max_while_loops is {core['max_while_loops']}. Raise it to at least {LOOPS_MIN}"
    needed = script.setting("LEDGER_BUFFER_SIZE") or DEFAULT_BUFFER_SIZE
    buffer_size = core.get("pv_buffer_size", int(DEFAULT_BUFFER_SIZE))
    if needed.isdecimal() and buffer_size < int(needed):
        yield f"pv_buffer_size is {buffer_size} bytes, which would truncate CDRs. Raise it to at least {needed}"
    if ("dialog", "event_callback") in script.module_parameters() or matching_lines(
        own, r"cfgengine\W+(?!native|default)\w"
    ):
        yield f"{INCLUDE_NAME} does not work with KEMI scripts. Mirror the traffic instead: see docs/connect/hep.md"


def _notes(script: ProxyScript) -> Iterator[str]:
    if not script.setting("LEDGER_UNSENT_FILE"):
        yield f"this {INCLUDE_NAME} is outdated, and loses undelivered CDRs if Kamailio restarts. Replace it"
    before, after = own_lines(script, "kamailio")
    own = [*before, *after]
    yield from notes_on_refusals(script, own, "kamailio")
    yield from notes_on_relay(script, own)
