"""Checks how a Kamailio configuration uses ledger.cfg, and names what conflicts with it.

Source: docs/connect/kamailio.md, "Conflicts".
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final

from ledger.errors import ConfigError
from ledgerd.agent.discovery.proxy_script import ProxyScript, ScriptLine
from ledgerd.agent.discovery.source import CallSource

INCLUDE_NAME: Final = "ledger.cfg"
OWN_EVENTS: Final = "LEDGER_OWN_DIALOG_EVENTS"
DIALOG_EVENTS: Final = ("start", "end", "failed")
LOOPS_MIN: Final = 100
"""The iterations that the loops in ledger.cfg need, which is the default of max_while_loops."""
DEFAULT_BUFFER_SIZE: Final = "8192"
DEFAULT_DIALOG_TIMEOUT_S: Final = 12 * 3600
USUAL_DIALOG_TIMEOUT_S: Final = 4 * 3600

_MARKER: Final = "route[LEDGER_CDR_WORKER]"
_REQUIRED_CALLS: Final = {
    "LEDGER_REQUEST|LEDGER_HANG_UP": "route(LEDGER_REQUEST) is never called. Call it at the start of request_route",
    "LEDGER_CALL|LEDGER_DESCRIBE_CALL": "route(LEDGER_CALL) is never called. Call it just before t_relay()",
}
"""The supplied kamailio.cfg calls the second route of each pair."""
_MUST_FOLLOW: Final = r"(reply_route|onreply_route|onsend_route)\s*(\{|$)"
_MUST_PRECEDE: Final = r'#!(?:define|trydef)\s+(LEDGER_\w+)|loadmodule\W+(?:[^"]*/)?(rtpengine|dialog)\b'


def uses_include(script: ProxyScript) -> bool:
    """Return whether a configuration includes ledger.cfg, even if that file is missing."""
    return _MARKER in script.text or any(file.name == INCLUDE_NAME for file in script.missing_files)


def read_include_source(script: ProxyScript, where: str) -> CallSource:
    """Return the source for a Kamailio that includes ledger.cfg.

    Raises:
        ConfigError: with every conflict that would stop Kamailio or lose CDRs.
    """
    for file in script.missing_files:
        if file.name == INCLUDE_NAME:
            hint = f"Create it with: ledgerctl template kamailio/{INCLUDE_NAME} > {file}"
            raise ConfigError("the included file does not exist", where=str(file), hint=hint)
    if conflicts := list(_find_conflicts(script)):
        problem = "\n- ".join([f"the configuration conflicts with {INCLUDE_NAME}:", *conflicts])
        raise ConfigError(problem, where=where, hint='See "Conflicts" in docs/connect/kamailio.md')
    unsent = script.setting("LEDGER_UNSENT_FILE")
    watch = {"kamailio-unsent": {"source": "kamailio", "follow": unsent}} if unsent else {}
    return CallSource("Kamailio posts its CDRs over HTTP", watch, notes=tuple(_notes(script)))


def foreseen_conflicts(script: ProxyScript) -> list[str]:
    """Return what would conflict with ledger.cfg in a configuration that does not include it yet."""
    return [*_duplicate_events(script.lines), *_unsuitable_settings(script, script.lines)]


def _find_conflicts(script: ProxyScript) -> Iterator[str]:
    include = next(line.file for line in script.lines if _MARKER in line.text)
    start = next(index for index, line in enumerate(script.lines) if line.file == include)
    own = [line for line in script.lines if line.file != include]
    before, after = own[:start], own[start:]
    text = "\n".join(line.text for line in own)
    yield from (problem for routes, problem in _REQUIRED_CALLS.items() if not _calls(text, routes))
    if "record_route" not in text:
        yield "record_route() is never called, so each BYE would bypass the proxy. Call it for every new INVITE"
    yield from _missing_event_calls(text) if OWN_EVENTS in script.defines else _duplicate_events(own)
    for line, match in _matching(before, _MUST_FOLLOW):
        yield f"{line.location}: {match[1]} can hide messages from {INCLUDE_NAME}. Move it below the include"
    for line, match in _matching(after, _MUST_PRECEDE):
        yield f"{line.location}: {INCLUDE_NAME} needs {match[1] or match[2]} earlier. Move this line above the include"
    reserved = {line.text.partition(" ")[0] for line in script.lines if line.file == include}
    for line, match in _matching(own, r"route\[LEDGER_\w+\]"):
        if match[0] in reserved:
            yield f"{line.location}: {INCLUDE_NAME} also defines {match[0]}. Rename yours"
    yield from _unsuitable_settings(script, own)


def _duplicate_events(lines: Sequence[ScriptLine]) -> Iterator[str]:
    for line, match in _matching(lines, rf"event_route\s*\[\s*dialog:({'|'.join(DIALOG_EVENTS)})\s*\]"):
        yield (
            f"{line.location}: {INCLUDE_NAME} also defines event_route[dialog:{match[1]}]. Define {OWN_EVENTS}, and "
            f"call route(LEDGER_DIALOG_{match[1].upper()}) from yours"
        )


def _missing_event_calls(text: str) -> Iterator[str]:
    for event in DIALOG_EVENTS:
        route = f"LEDGER_DIALOG_{event.upper()}"
        if not _calls(text, route):
            yield f"{OWN_EVENTS} is defined, but route({route}) is never called. Call it in event_route[dialog:{event}]"


def _unsuitable_settings(script: ProxyScript, own: Sequence[ScriptLine]) -> Iterator[str]:
    """Yield the settings under which ledger.cfg cannot work. It never overrides them."""
    core = {
        match[1]: int(value)
        for _, match in _matching(own, r"(max_while_loops|pv_buffer_size)\s*=\s*(\w+)")
        if (value := script.value(match[2])).isdecimal()
    }
    if 0 < core.get("max_while_loops", LOOPS_MIN) < LOOPS_MIN:
        yield f"max_while_loops is {core['max_while_loops']}. Raise it to at least {LOOPS_MIN}"
    needed = script.setting("LEDGER_BUFFER_SIZE") or DEFAULT_BUFFER_SIZE
    buffer_size = core.get("pv_buffer_size", int(DEFAULT_BUFFER_SIZE))
    if needed.isdecimal() and buffer_size < int(needed):
        yield f"pv_buffer_size is {buffer_size} bytes, which would truncate CDRs. Raise it to at least {needed}"
    if ("dialog", "event_callback") in script.module_parameters() or _matching(
        own, r"cfgengine\W+(?!native|default)\w"
    ):
        yield f"{INCLUDE_NAME} does not work with KEMI scripts. Mirror the traffic instead: see docs/connect/hep.md"


def _notes(script: ProxyScript) -> Iterator[str]:
    prefix = "" if "INGEST_URL" in script.defines else "LEDGER_"
    url = script.setting("LEDGER_INGEST_URL")
    yield f"{prefix}INGEST_URL and {prefix}INGEST_TOKEN must match this agent (the URL is currently {url})"
    if not script.setting("LEDGER_UNSENT_FILE"):
        yield f"{prefix}UNSENT_FILE is not defined, so undelivered CDRs are lost if Kamailio restarts"
    if "MOD_rtpengine" not in script.defines:
        yield "quality: the rtpengine module is not loaded, so calls have no MOS; see docs/connect/voice-metrics.md"
    timeout = script.module_parameters().get(("dialog", "default_timeout"), str(DEFAULT_DIALOG_TIMEOUT_S))
    if timeout.isdecimal() and int(timeout) > USUAL_DIALOG_TIMEOUT_S:
        yield (
            f"dialog: a call whose BYE is lost is recorded as lasting {int(timeout) / 3600:.3g} hours. Lower "
            "default_timeout, or enable session timers or keep-alives"
        )


def _calls(text: str, routes: str) -> bool:
    return bool(re.search(rf'\broute(?:_if_exists)?\s*\(\s*"?(?:{routes})"?\s*\)', text))


def _matching(lines: Sequence[ScriptLine], pattern: str) -> list[tuple[ScriptLine, re.Match[str]]]:
    """Return the lines that start with a pattern."""
    return [(line, match) for line in lines if (match := re.match(pattern, line.text))]
