"""Decides whether a call that arrives is genuine or altered.

A call is forged only if the carrier of the shown number denies it: ``call_verification.service.pending_verdicts`` asks
that carrier. A missing announcement proves nothing, because a number may be ported, shared or roaming.

Source: docs/spec/protocol.md, "Calls".
"""

import msgspec
from msgspec.structs import replace

from ledgerd.call_verification.announcements import Announcements, IncomingCall, Match
from ledgerd.call_verification.messages import Verdict
from ledgerd.call_verification.numbering import HeldRange, Numbering


class Assessment(msgspec.Struct, frozen=True, gc=False):
    """The verdict on a call that arrives, and its reason."""

    verdict: Verdict
    match: Match | None = None
    why: str = ""
    pending_member: str = ""
    """The member that may still confirm or deny the call; empty if none may."""
    may_be_denied: bool = False
    """``pending_member`` serves the number that the call shows, and announces all its calls."""


def assess(call: IncomingCall, announcements: Announcements, numbering: Numbering, *, now_ms: int) -> Assessment:
    """Return the verdict on a call that arrives, from what is known so far."""

    def may_confirm(name: str, caller: str) -> bool:
        held = numbering.holder_of(caller)
        return held is None or held.member_id == name or numbering.served_recently(name, caller)

    match = announcements.find(call, now_ms=now_ms, may_confirm=may_confirm)
    # A network on the way may have withheld the caller's number, which is in the announcement.
    holder = numbering.holder_of(call.caller or (match.caller if match is not None else ""))
    # A withheld number deceives nobody.
    may_be_denied = holder is not None and holder.announces_all and bool(call.caller)
    member_id = holder.member_id if holder is not None else ""
    if match is not None and not match.is_altered and (match.caller or not call.caller):
        has_moved = numbering.served_recently(match.member_id, match.caller)
        return _assess_announced(match, holder, has_moved=has_moved, may_be_denied=may_be_denied)
    if match is not None and not match.is_altered:
        why = f"announced by {match.member_id} without the displayed number"
        return Assessment(Verdict.UNKNOWN, match, why, member_id, may_be_denied)
    if call.asserted:
        asserted = announcements.find(replace(call, caller=call.asserted), now_ms=now_ms, may_confirm=may_confirm)
        if asserted is not None and not asserted.is_altered:
            why = f"announced by {asserted.member_id} with a number other than the displayed one"
            if member_id == asserted.member_id:
                # A company's line and its main number, for example: its carrier knows of this call.
                return Assessment(Verdict.UNKNOWN, asserted, why)
            return Assessment(Verdict.UNKNOWN, asserted, why, member_id, may_be_denied)
    if match is not None:
        why = "announced with a different caller or callee"
        return Assessment(Verdict.ALTERED, match, why, member_id or match.member_id, may_be_denied)
    if holder is None:
        return Assessment(Verdict.UNKNOWN, why="no member serves the caller's number")
    if not may_be_denied:
        return Assessment(Verdict.UNKNOWN, why=f"{member_id} does not announce all its calls")
    why = f"{member_id} neither confirms nor denies this call"
    return Assessment(Verdict.UNKNOWN, None, why, member_id, may_be_denied)


def _assess_announced(match: Match, holder: HeldRange | None, *, has_moved: bool, may_be_denied: bool) -> Assessment:
    """Return the verdict on an announced call: it is genuine only if the carrier of the caller's number says so.

    holder: who serves the caller's number; None if nobody does, or it is withheld.
    has_moved: the member that announced the call served the number until a moment ago.
    """
    if holder is None and not match.caller:
        return Assessment(Verdict.ANNOUNCED, match)
    if has_moved or (holder is not None and holder.member_id in (match.member_id, *match.confirmed_by)):
        return Assessment(Verdict.ANNOUNCED, match, pending_member=match.member_id if match.is_shared else "")
    if holder is None:
        why = f"announced by {match.member_id}, and no member serves the caller's number"
        return Assessment(Verdict.UNKNOWN, match, why)
    why = f"announced by {match.member_id}, but {holder.member_id} serves the caller's number and does not confirm it"
    return Assessment(Verdict.UNKNOWN, match, why, holder.member_id, may_be_denied)
