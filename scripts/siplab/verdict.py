"""Whether each call went as planned, and has the CDR that it must have."""

from collections.abc import Mapping, Sequence
from typing import TextIO

from siplab.calls import Outcome, measured_sources

EXPECTED_STATUS = {"answered": 200, "impaired": 200, "without-rtcp": 200, "baresip": 200, "busy": 486, "cancelled": 487}
MEASURED = frozenset({"answered", "impaired", "baresip"})
"""Calls with RTCP from both sides: each must have its voice quality."""
SIDES = {"mos_avg_a": "caller", "mos_avg_b": "callee"}


def fault_of(outcome: Outcome, cdr: Mapping[str, str] | None, *, is_seen: bool) -> str:
    """Return what is wrong with a call, empty when nothing is.

    is_seen: whether CDRs came to the lab itself, so that ``cdr`` must be there.
    """
    expected = EXPECTED_STATUS[outcome.kind]
    if outcome.status != expected:
        return f"ended with {outcome.status}, not {expected}"
    if is_seen and cdr is None:
        return "no CDR"
    if outcome.kind not in MEASURED:
        return ""
    if measured_sources(outcome.rtpengine) < len(SIDES):
        return "rtpengine did not measure voice quality on both sides"
    if cdr is None:
        return ""
    deaf = [side for field, side in SIDES.items() if not cdr.get(field)]
    if len(deaf) == len(SIDES) and not cdr.get("mos_avg"):
        return "voice quality is missing from the CDR, although rtpengine measured it"
    return (
        (f"voice quality of the {' and the '.join(deaf)} is missing from the CDR, although rtpengine measured it")
        if deaf
        else ""
    )


def summarise(
    outcomes: Sequence[Outcome], cdrs: Sequence[dict[str, str]] | None, output: TextIO, errors: TextIO
) -> int:
    """Print a line for each call; where one has a fault say so in a sentence, and return 1.

    cdrs: those that came to the lab; None where Kamailio posted them elsewhere.
    """
    by_call = {cdr.get("call_id"): cdr for cdr in cdrs or []}
    faults: dict[str, int] = {}
    for outcome in outcomes:
        cdr = by_call.get(outcome.call_id)
        fault = fault_of(outcome, cdr, is_seen=cdrs is not None)
        if fault:
            faults[fault] = faults.get(fault, 0) + 1
        mos = f"MOS {cdr.get('mos_avg') or 'not measured'}" if cdr else "CDR delivered" if cdrs is None else "no CDR"
        mark = f"  <- {fault}" if fault else ""
        print(f"{outcome.kind:13} {outcome.status} ended by {outcome.ended_by:7} {mos}{mark}", file=output)
    for fault, count in faults.items():
        print(f"sip-lab: {count} of {len(outcomes)} calls: {fault}", file=errors)
    return 1 if faults else 0
