"""Finds the calls among the dead letters of a carrier's spools, for the reconciliation.

Source: docs/operate/service.md, "Reconciliation".
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from ledgerd.agent.call_counts import CallCount
from ledgerd.agent.dead_letters.queue import DeadLetterQueue, QueueEvent, letters_file
from ledgerd.agent.dead_letters.unbilled_calls import answered_call_of, may_be_call, parse_letter
from ledgerd.agent.dead_letters.waiting_cdrs import read_waiting_call
from ledgerd.carrier.installation.reconciliation import Size
from ledgerd.carrier.mediation.duplicates.lost_calls import partners_of_lost_call
from ledgerd.carrier.mediation.duplicates.same_call import DOUBT
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.cdr.platforms.base import Adapter
from ledgerd.cdr.platforms.parsed_calls import Source
from ledgerd.cdr.platforms.questions import LOST_CALL, platform_to_ask
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.records.partners.call_routes import RoutingSlip, decode_slip, talk_seconds


class WaitingLetter(NamedTuple):
    """What a dead letter waits for."""

    letter_id: str
    platform: str
    question: str
    call_id: str
    is_after_restart: bool
    """Of a lost call: its time is that of the proxy's start."""


class DeadCall(NamedTuple):
    """A dead letter with a call that was answered, or may have been."""

    partner: str
    """Empty if it is unknown; the carrier's own name if the call has none."""
    time_ms: int
    size: Size
    is_routed: bool = False
    """Whether the router has counted it as delivered."""
    has_time: bool = True
    """Whether ``time_ms`` is its setup, rather than its arrival."""
    spool: str = ""
    may_be_duplicate: bool = False
    new_partner: str = ""
    """The partner that has its trunk now, if it was routed to another."""
    waiting: WaitingLetter | None = None


class DeadCalls(NamedTuple):
    """The calls in one file of dead letters, at one moment."""

    open: Sequence[DeadCall] = ()
    closed: Sequence[CallCount] = ()


class DeadCallFinder:
    """Reads dead letters, and keeps the result for a spool until its letters or the trunks change."""

    def __init__(self) -> None:
        self._found: dict[Path, tuple[object, DeadCalls]] = {}

    def find(self, spool: Path, adapters: Mapping[int, Adapter], table: RoutingTable) -> DeadCalls:
        """Return the calls in the dead letters of a spool. Blocks; raises StoreError."""
        try:
            status = letters_file(spool).stat()
        except FileNotFoundError:
            return DeadCalls()
        version = status.st_ino, status.st_size, status.st_mtime_ns, table.assignments
        known, calls = self._found.get(spool, (None, DeadCalls()))
        if known != version:
            with closing(DeadLetterQueue(spool)) as letters:
                still_open = [
                    call._replace(spool=str(spool), may_be_duplicate=letter.reason.startswith(DOUBT))
                    for letter in letters
                    for call in calls_in(letter, adapters, table)
                ]
                calls = DeadCalls(still_open, letters.closed_calls())
            self._found[spool] = version, calls
        return calls


def calls_in(letter: QueueEvent, adapters: Mapping[int, Adapter], table: RoutingTable) -> Iterator[DeadCall]:
    """Yield the call of a dead letter once for each of its partners."""
    if letter.slip:
        slip = decode_slip(letter.slip)
        new_partners = _find_new_partners(slip, parse_letter(letter, adapters), table) if slip.counted_for else {}
        for name in slip.counted_for:
            size = Size(1, slip.seconds)
            yield DeadCall(name, slip.setup_ms, size, is_routed=True, new_partner=new_partners.get(name, ""))
        return
    if not may_be_call(letter, adapters):
        return
    if (call := read_waiting_call(letter, adapters)) is not None:
        platform = platform_to_ask(call.platform)
        waiting = WaitingLetter(letter.id, platform, call.question, call.call_id, call.setup_ms < call.end_ms)
        if call.question == LOST_CALL:
            partners = sorted(partners_of_lost_call(call, table))
            yield from (DeadCall(partner, call.setup_ms, Size(1), waiting=waiting) for partner in partners)
        else:
            yield from (each._replace(waiting=waiting) for each in calls_of(call, table, letter.time_ms))
        return
    if (source := parse_letter(letter, adapters)) is None:
        yield DeadCall("", letter.time_ms, Size(1), has_time=False)
        return
    yield from calls_of(source, table, letter.time_ms)


def _find_new_partners(slip: RoutingSlip, source: Source | None, table: RoutingTable) -> dict[str, str]:
    """Return, for each partner that a call was routed to, any other that the present trunks put at its side."""
    if source is None or (call := answered_call_of(source)) is None or call.partner:
        return {}
    owners = {trunk.side: trunk.rule.partner for trunk in table.references.match(CallSides.of_call(call)).trunks}
    leg = table.leg if call.leg is None else call.leg
    present = {route.partner: owners.get(route.direction(leg), route.partner) for route in slip.routes}
    return {partner: owner for partner, owner in present.items() if owner not in {partner, table.carrier}}


def calls_of(source: Source, table: RoutingTable, default_ms: int) -> Iterator[DeadCall]:
    """Yield an answered call, or a part of one, once for each of its partners. default_ms: if it has no setup time."""
    if (call := answered_call_of(source)) is None:
        return
    ends = set(table.references.partners_of(call)[:2]) - {""}
    for partner in sorted(ends - {table.carrier}) or [table.carrier if ends and call is source else ""]:
        size = Size(1, talk_seconds(call) if call is source else 0)
        yield DeadCall(partner, call.setup_ms or default_ms, size, has_time=bool(call.setup_ms))
