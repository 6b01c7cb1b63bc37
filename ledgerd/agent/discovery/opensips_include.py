"""Checks how an OpenSIPS configuration uses ledger.cfg, and names what conflicts with it.

Source: docs/connect/opensips.md, "Conflicts".
"""

import re
from collections.abc import Iterator, Sequence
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
from ledgerd.agent.discovery.proxy_advice import notes_on_refusals
from ledgerd.agent.discovery.proxy_script import ProxyScript
from ledgerd.agent.discovery.source import CallSource, ScriptLine

_SUBSCRIPTION: Final = r'.*subscribe_event\(\s*"(\w+)"\s*,\s*"flatstore:([^"]+)"'
_LOADMODULE: Final = r'loadmodule\s*"(?:[^"]*/)?(\w+)'
_REQUIRED_MODULES: Final = ("tm", "rr", "sipmsgops", "dialog", "json", "rtpengine")
_EVENT: Final = "E_LEDGER_CDR"
_REQUIRED_CALLS: Final = {
    "LEDGER_REQUEST": "before loose_route()",
    "LEDGER_CALL": "just before t_relay()",
    "LEDGER_BRANCH": "at the end of your branch route",
    "LEDGER_REPLY": "at the start of your named reply route",
    "LEDGER_FAILURE": "in your failure route, after the last attempt",
}


def read_opensips_include(script: ProxyScript, where: str) -> CallSource:
    """Return the source for an OpenSIPS that includes ledger.cfg.

    Raises:
        ConfigError: with every conflict that would lose CDRs or change the proxy's behaviour.
    """
    before, after = own_lines(script, "opensips")
    own = [*before, *after]
    conflicts = [*_module_conflicts(before, own), *_find_conflicts(own), *common_conflicts(script, own)]
    raise_conflicts([*conflicts, *unstored_dialogs(script, "opensips")], "opensips", where)
    file = _cdr_files(own)[0]
    watch = {"opensips": {"source": "opensips", "follow": file}}
    files = find_proxy_files(script, "opensips", file)
    return CallSource(f"OpenSIPS writes to {file}", watch, notes=tuple(_notes(script, own)), proxy_files=files)


def _cdr_files(own: Sequence[ScriptLine]) -> list[str]:
    return [match[2] for _, match in matching_lines(own, _SUBSCRIPTION) if match[1] == _EVENT]


def _module_conflicts(before: Sequence[ScriptLine], own: Sequence[ScriptLine]) -> Iterator[str]:
    early = {match[1] for _, match in matching_lines(before, _LOADMODULE)}
    for module in _REQUIRED_MODULES:
        if module not in early:
            yield f'{INCLUDE_NAME} needs the {module} module. Put loadmodule "{module}.so" above the include'
    loaded = {"event_flatstore": INCLUDE_NAME}
    for line, match in matching_lines(own, _LOADMODULE):
        if match[1] in loaded:
            yield f"{line.location}: {loaded[match[1]]} also loads {match[1]}. Remove this line"
        loaded.setdefault(match[1], line.location)


def _find_conflicts(own: Sequence[ScriptLine]) -> Iterator[str]:
    for route, position in _REQUIRED_CALLS.items():
        if not calls_route(own, route):
            yield f"route({route}) is never called. Call it {position}"
    if not _cdr_files(own):
        yield f'no file receives the CDRs. Add subscribe_event("{_EVENT}", "flatstore:FILE") to startup_route'
    for line, match in matching_lines(own, _SUBSCRIPTION):
        if match[1] != _EVENT:
            yield (
                f"{line.location}: {INCLUDE_NAME} would change the format of {match[2]}. Use another event transport "
                f"for {match[1]}"
            )
    for line, match in matching_lines(own, r'modparam\(\s*"event_flatstore"\s*,\s*"(delimiter|suppress_event_name)"'):
        yield f"{line.location}: {INCLUDE_NAME} also sets {match[1]}. Remove this line"
    for line, match in matching_lines(own, r'.*\b(dlg_on_hangup|dlg_on_timeout)\(\s*"(\w+)"'):
        if not calls_route(_route_body(own, match[2]), "LEDGER_CALL_ENDED"):
            yield (
                f"{line.location}: {INCLUDE_NAME} also uses {match[1]}(). Move yours after route(LEDGER_CALL), and "
                f"call route(LEDGER_CALL_ENDED) in route[{match[2]}]"
            )


def _route_body(own: Sequence[ScriptLine], name: str) -> list[ScriptLine]:
    """Return the lines from the start of a route to the start of the next."""
    body = []
    is_inside = False
    for line in own:
        if start := re.match(r"\w*route\s*(?:\[\s*(\w+)[^]]*\])?\s*(?:\{|$)", line.text):
            is_inside = start[1] == name
        if is_inside:
            body.append(line)
    return body


def _notes(script: ProxyScript, own: Sequence[ScriptLine]) -> Iterator[str]:
    if not calls_route(own, "LEDGER_QUALITY"):
        yield "quality: route(LEDGER_QUALITY) is never called, so calls have no MOS; see docs/connect/opensips.md"
    yield from notes_on_refusals(script, own, "opensips")
    parameters = script.module_parameters()
    if parameters.get(("tm", "onreply_avp_mode"), "0") == "0":
        yield "tm: set onreply_avp_mode to 1, or simultaneous responses can be recorded incorrectly"
