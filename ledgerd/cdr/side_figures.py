"""The post-dial delay and the quality of each side of a call, for which a record has no field.

Source: docs/settle/traffic.md, "Whose figures".
"""

from typing import Final

from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.quality.side_quality import find_side_gains

RINGING_MS_MIN: Final = 100
"""If an unanswered call ended sooner after its first response, that response was a refusal."""
_CODES_AFTER_RINGING: Final = frozenset({0, 408, 480, 486, 487, 600, 603})
"""The outcomes of calls that may have rung; 0 if the CDR has none."""

SideFigures = tuple[int | None, int | None]
"""``post_dial_ms`` and ``mos_gain_milli``, as in ``CallRoute``."""
_UNKNOWN: Final = (None, None), (None, None)


def find_side_figures(call: SourceCall) -> tuple[SideFigures, SideFigures]:
    """Return the figures of the incoming and of the outgoing side. A call that never rang has none."""
    incoming_ms = outgoing_ms = call.post_dial_ms
    if call.caller_post_dial_ms is not None and not call.is_attempt:
        incoming_ms = call.caller_post_dial_ms
    if call.outgoing is not None and call.outgoing.post_dial_ms is not None:
        outgoing_ms = call.outgoing.post_dial_ms
    latest_ms = outgoing_ms if incoming_ms is None or call.is_attempt else incoming_ms
    if not call.answer_ms:
        return ((incoming_ms, None), (outgoing_ms, None)) if _has_rung(call, latest_ms) else _UNKNOWN
    incoming_gain, outgoing_gain = find_side_gains(call, latest_ms) or (None, None)
    return (incoming_ms, incoming_gain), (outgoing_ms, outgoing_gain)


def _has_rung(call: SourceCall, delay_ms: int | None) -> bool:
    """Return whether an unanswered call went on after its first response, which came ``delay_ms`` after its setup."""
    if delay_ms is None or call.sip_code not in _CODES_AFTER_RINGING:
        return False
    return call.end_ms - call.setup_ms - delay_ms >= max(RINGING_MS_MIN, call.time_step_ms)
