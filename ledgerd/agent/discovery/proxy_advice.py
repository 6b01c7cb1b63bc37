"""Advises on the calls that a proxy's script would leave without a record or without a MOS. Nothing here is required.

Source: docs/connect/kamailio.md, "Rejected calls" and "Relay all calls".
"""

from collections.abc import Iterator, Sequence
from typing import Final

from ledgerd.agent.discovery.include_checks import calls_route, matching_lines
from ledgerd.agent.discovery.proxy_script import ProxyScript
from ledgerd.agent.discovery.source import ScriptLine

RECORDS_REFUSALS: Final = "LEDGER_RECORD_REFUSALS"
RELAY_LINE: Final = (
    'if (!(isflagset(FLT_NATS) || isbflagset(FLB_NATB))) rtpengine_manage("replace-origin replace-session-connection");'
)
"""For Debian's configuration, above the line with which it leaves out the calls that are not behind NAT."""

_REJECTION: Final = r'.*\b(?:sl_send_reply|send_reply|t_reply)\s*\(\s*"?(?!40[17])([456][0-9][0-9])\b'
_LOCAL_RESPONSE: Final = r"event_route\s*\[\s*(?:sl|tm):local-response\s*\]"
_ONLY_NAT: Final = r"if\s*\(\s*!\s*\(\s*isflagset\(FLT_NATS\)\s*\|\|\s*isbflagset\(FLB_NATB\)\s*\)\s*\)\s*return\b"
_RELAYING: Final = r".*\brtpengine_(?:manage|offer)\s*\("
_SEE_RELAY: Final = 'See docs/connect/kamailio.md, "Relay all calls"'


def can_record_refusals(own: Sequence[ScriptLine]) -> bool:
    """Return whether a Kamailio script rejects calls, and leaves the event routes for that to ledger.cfg."""
    return bool(matching_lines(own, _REJECTION)) and not matching_lines(own, _LOCAL_RESPONSE)


def notes_on_refusals(script: ProxyScript, own: Sequence[ScriptLine], platform: str) -> Iterator[str]:
    """Yield a note if the script rejects calls without recording them."""
    rejections = matching_lines(own, _REJECTION)
    # The supplied kamailio.cfg describes its rejected calls itself.
    has_own_lines = calls_route(own, r"LEDGER_REFUSED(?:\s*,[^)]*)?|LEDGER_DESCRIBE_CALL")
    if not rejections or has_own_lines or RECORDS_REFUSALS in script.defines:
        return
    problem = "rejections: calls that the script itself rejects get no record, so failure ratios are too low"
    if platform == "kamailio" and can_record_refusals(own):
        yield f"{problem}. Add this above the include:\n    #!define {RECORDS_REFUSALS}"
        return
    form = (
        "$var(ledger_sip_code) = {}; route(LEDGER_REFUSED);" if platform == "kamailio" else "route(LEDGER_REFUSED, {});"
    )
    lines = "".join(f"\n    {line.location}: {form.format(match[1])}" for line, match in rejections)
    yield f"{problem}. Add these before the replies, but only for calls from a trunk or an authenticated caller:{lines}"


def notes_on_relay(script: ProxyScript, own: Sequence[ScriptLine]) -> Iterator[str]:
    """Yield a note if some calls of a Kamailio get no voice quality."""
    if "MOD_rtpengine" not in script.defines:
        problem = "quality: the rtpengine module is not loaded, so calls have no MOS"
        if matching_lines(own, r"route\[NATMANAGE\]"):
            lines = "".join(
                f"\n    #!define {name}" for name in ("WITH_NAT", "WITH_RTPENGINE") if name not in script.defines
            )
            remedy = "Install rtpengine-daemon, add this below the first line, and repeat this command"
            yield f"{problem}. {_SEE_RELAY}. {remedy}:{lines}"
        else:
            yield f"{problem}. {_SEE_RELAY}"
        return
    for line, _ in matching_lines(own, _ONLY_NAT):
        if not matching_lines([own[own.index(line) - 1]], _RELAYING):
            yield (
                "quality: only calls behind NAT pass through rtpengine, so the others have no MOS. To relay all "
                f"calls, add this above {line.location}, `{line.text}`:\n    {RELAY_LINE}"
            )
    if not matching_lines(own, _RELAYING):
        yield f"quality: the script passes no call to rtpengine, so calls have no MOS. {_SEE_RELAY}"
