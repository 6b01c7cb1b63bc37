"""What an agent's vault adds to one of our records: its route, and the first digits of its called number."""

from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from ledger.cdr import Leg
from ledger.util.time_units import MINUTE_MS
from ledgerd.carrier.billing.legs.leg_facts import LegFacts
from ledgerd.carrier.billing.legs.partner_records import RecordToMatch
from ledgerd.carrier.billing.legs.rereading import KnownNumber
from ledgerd.carrier.billing.legs.transit_margin import transit_key_of
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING

ASSUMED_MARK: Final = "(direction assumed)"
"""Precedes the trunk of a call whose direction the assigned trunks do not confirm."""


class HashedCalledNumber(msgspec.Struct, frozen=True, gc=False):
    """The first digits and the hashes of a called number, as an agent returned them for one of our calls."""

    prefix: str
    """The first digits; empty if they are unknown."""
    number: int | None
    """Hash of the called number, which is equal for all calls to this number on one day."""
    first_minute: int
    minutes: list[int]
    """For each minute from ``first_minute`` on, a hash of the called number and the minute.

    The partner's record has the hash for the minute in which the call began.
    """
    is_from_partner: bool
    """Whether the call came from one of the partner's addresses."""
    trunk: str = ""
    """The trunk between the two carriers that the call used; empty if unknown."""
    is_recognised: bool = False
    """Whether the agent, as it is configured now, recognises the call as one with the partner."""
    is_to_partner: bool = False
    """Whether the call went to the partner, even if its leg is terminating."""
    is_unassigned: bool = False
    """Whether none of the partner's present trunks matches the call, so that the agent cannot tell its direction."""
    trunk_direction: str | None = None
    """The direction that the partner's trunks show; empty if they show none, None if the agent relies on the leg."""
    shown_digits: int | None = None
    """How many digits come before the last four; None if ``prefix`` has none of these four."""
    call_key: int | None = None
    """With ``announced_key``, the hashes of ``RecordToMatch``. Only set for records with another agreement's key."""
    announced_key: int | None = None
    is_erased: bool = False
    """Whether the CDR was erased, so that the present trunks cannot be applied to it."""
    is_elsewhere: bool = False
    """Whether the agent, as it is configured now, shows another carrier at the partner's end of the call."""
    block: int | None = None
    """A checksum of the number without its last four digits; None if the agent sent none."""
    transit_key: int | None = None
    """For a call that is read again after its number was erased, the key that it had."""
    product: str = ""
    post_dial_ms: int | None = None
    is_failover: bool = False
    lrn: str | None = None
    """As in ``CallDestination``."""
    call_id: int | None = None
    mos_gain_milli: int | None = None
    is_lost: bool = False
    """As in ``CallDestination``."""

    def direction(self, leg: int) -> tuple[str, bool]:
        """Return the direction of a call whose record has this leg, and whether the trunks fail to confirm it."""
        is_terminating = leg == Leg.TERMINATING and not self.is_to_partner
        direction = INCOMING if self.is_from_partner or is_terminating else OUTGOING
        is_assumed = self.trunk_direction not in {None, direction} and bool(self.trunk_direction or not is_terminating)
        return direction, is_assumed

    def direction_and_trunk(self, leg: int, corrected_direction: str) -> tuple[str, str | None]:
        """Return the direction and the trunk that a call is stored with. corrected_direction: usually empty."""
        direction, is_assumed = (corrected_direction, False) if corrected_direction else self.direction(leg)
        return direction, f"{ASSUMED_MARK} {self.trunk}".rstrip() if is_assumed else self.trunk or None

    def transit_key_for(self, record: RecordToMatch) -> int | None:
        """Return what the record has in common with that of the call's other side."""
        if self.block is not None:
            return transit_key_of(record.recorded_ms, record.talk_ms, self.block)
        return record.transit_key if self.transit_key is None else self.transit_key

    def facts_for(self, record: RecordToMatch, *, corrected_talk_ms: int | None) -> LegFacts:
        """Return the facts of one of our records. corrected_talk_ms: None without a correction."""
        return LegFacts(
            span_ms=record.span_ms,
            sip_code=record.sip_code,
            is_delivered=record.is_delivered,
            mos_milli=record.mos_milli,
            mos_scale=record.mos_scale.partition(";")[0],
            energy_mj=record.energy_mj,
            co2_ug=record.co2_ug,
            energy_method=record.energy_method,
            post_dial_ms=self.post_dial_ms,
            is_failover=self.is_failover,
            is_withdrawn=corrected_talk_ms == 0,
            block=self.block,
            mos_gain_milli=self.mos_gain_milli,
            server_mj=record.server_mj,
        )


UNKNOWN_NUMBER: Final = HashedCalledNumber("", None, 0, [], is_from_partner=False)


LookUpNumbers = Callable[[PartnerTerms, Sequence[RecordToMatch]], Sequence[HashedCalledNumber]]
"""Returns the called numbers of our own records, in their order."""


def with_known_number(called: HashedCalledNumber, record: RecordToMatch, before: KnownNumber) -> HashedCalledNumber:
    """Return the number of a call that is read again. It keeps what the agents no longer know, as after an erasure."""
    if called.is_unassigned or called == UNKNOWN_NUMBER:
        called = msgspec.structs.replace(
            called,
            is_from_partner=before.direction == INCOMING,
            is_to_partner=before.direction == OUTGOING,
            trunk=before.trunk,
            product=before.product,
            trunk_direction=None,
        )
    if called.number is not None:
        return called
    token = record.number_key
    minute = record.start_ms // MINUTE_MS
    minutes = [] if token is None else [token]
    called = msgspec.structs.replace(called, prefix=before.prefix, shown_digits=None, transit_key=before.transit_key)
    return msgspec.structs.replace(called, number=token, first_minute=minute, minutes=minutes)


def settle_known_direction(record: RecordToMatch, before: KnownNumber | None) -> RecordToMatch:
    """Return a record that is read again with the direction that it had, unless that was only assumed."""
    if before is None or before.trunk.startswith(ASSUMED_MARK):
        return record
    return record._replace(settled_direction=before.direction)
