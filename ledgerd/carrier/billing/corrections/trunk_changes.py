"""Compares our records with the present trunks, and collects the corrections that these call for. No I/O.

Source: docs/settle/balances.md, "Correct your trunks".
"""

from dataclasses import dataclass, field
from typing import NamedTuple

from ledgerd.carrier.billing.corrections.corrections import ChangedRecord
from ledgerd.carrier.billing.corrections.reassignment import number_key_of
from ledgerd.carrier.billing.formats.account_parts import CorrectionKind
from ledgerd.carrier.billing.legs.called_numbers import UNKNOWN_NUMBER, HashedCalledNumber
from ledgerd.carrier.billing.legs.partner_records import RecordToMatch
from ledgerd.carrier.billing.terms.correction_history import DIRECTIONS
from ledgerd.carrier.billing.terms.partner_terms import Amendment
from ledgerd.carrier.mediation.routed_calls.withdrawn_calls import Standing, WithdrawnCall
from ledgerd.carrier.mediation.router.route_corrections import RecordedCall, RouteState
from ledgerd.rating.periods import Days


class Change(NamedTuple):
    """The correction of one record. The meaning of ``value`` depends on the kind."""

    kind: CorrectionKind
    value: int


class ComparedRecord(NamedTuple):
    """One of our records, with what the trunks said about its call then, and what they say now."""

    record: RecordToMatch
    routed: HashedCalledNumber
    present: HashedCalledNumber
    route_state: RouteState
    amendment: Amendment | None
    """What earlier corrections have changed."""
    block_ms: int

    @property
    def is_answered_with_partner(self) -> bool:
        """Whether the record names the partner, and has a duration."""
        return bool(self.record.partner and self.record.talk_ms)

    @property
    def has_partners_trunk(self) -> bool:
        """Whether the present trunks give the call to this partner."""
        present = self.present
        return present != UNKNOWN_NUMBER and not (present.is_elsewhere or present.is_unassigned or present.is_erased)

    @property
    def former_direction(self) -> str:
        """The direction in the account; empty if the trunks did not confirm it."""
        return self.record.settled_direction or self._confirmed_direction(self.routed)

    @property
    def new_direction(self) -> str:
        """The direction with this partner by the present trunks; empty if they do not confirm one."""
        return self._confirmed_direction(self.present) if self.has_partners_trunk else ""

    @property
    def has_outdated_route(self) -> bool:
        """Whether an answered call of this partner gets another product or number."""
        # An interrupted command may have stored a route without sending its correction.
        lacks_correction = self.route_state == "corrected" and self.amendment is None
        is_outdated = self.route_state == "outdated" or lacks_correction
        return bool(self.record.talk_ms) and is_outdated and self.has_partners_trunk

    def change(self) -> Change | None:
        """Return the correction of the record's partner or direction; None if it needs none."""
        record = self.record
        present = self.present
        amendment = self.amendment
        if not record.partner:
            return Change(CorrectionKind.REASSIGN, number_key_of(record, present)) if present.is_recognised else None
        if present.is_elsewhere:
            talk_ms = record.talk_ms if amendment is None or amendment.talk_ms is None else amendment.talk_ms
            return Change(CorrectionKind.WITHDRAW, talk_ms) if talk_ms else None

        direction, is_assumed = present.direction(record.leg)
        if present == UNKNOWN_NUMBER or present.is_unassigned or is_assumed:
            return None
        before = amendment.direction if amendment and amendment.direction else self._confirmed_direction(self.routed)
        return None if before == direction else Change(CorrectionKind.REDIRECT, DIRECTIONS.index(direction))

    def confirmation(self) -> Change:
        """Return a correction that repeats the present direction, and so has the call priced again."""
        direction, _ = self.present.direction(self.record.leg)
        return Change(CorrectionKind.REDIRECT, DIRECTIONS.index(direction))

    def standing(self, change: Change | None) -> Standing | None:
        """Return why the call may have to move between partners; None if it stays where it is."""
        if change is not None and change.kind is CorrectionKind.WITHDRAW:
            return "leaves"
        was_withdrawn = self.amendment is not None and self.amendment.talk_ms == 0
        if was_withdrawn:
            if self.present.is_elsewhere:
                return "elsewhere"
            return "returns" if self.has_partners_trunk else None
        is_reversed = {self.former_direction, self.new_direction} == set(DIRECTIONS)
        return "turns" if self.is_answered_with_partner and is_reversed else None

    def moving_call(self, standing: Standing) -> WithdrawnCall:
        """Return the call as the router needs it to pass it on."""
        return WithdrawnCall(
            record_key=self.record.record_key,
            setup_ms=self.record.start_ms,
            talk_ms=self.record.talk_ms,
            place=self.record.place,
            direction=self.former_direction,
            standing=standing,
            new_direction=self.new_direction,
            block_ms=self.block_ms,
        )

    def _confirmed_direction(self, number: HashedCalledNumber) -> str:
        direction, is_assumed = number.direction(self.record.leg)
        return "" if is_assumed else direction


@dataclass(slots=True)
class Rerouting:
    """What the present trunks change about the calls of a period with a partner."""

    partner: str
    days: Days
    changes: dict[CorrectionKind, list[ChangedRecord]] = field(default_factory=dict)
    withdrawn: list[WithdrawnCall] = field(default_factory=list)
    turned: list[WithdrawnCall] = field(default_factory=list)
    """The calls that get the other direction, so that another partner may get the side that they had."""
    earlier: list[WithdrawnCall] = field(default_factory=list)
    """The calls that were withdrawn before. The carrier's service knows whether they have to move again."""
    erased: int = 0
    """How many answered calls with the partner have no CDR to compare with the trunks."""
    outdated: list[RecordedCall] = field(default_factory=list)
    """The calls that get another product or number."""
    repriced: int = 0
    """How many of them keep their direction. A correction that confirms it has them priced again."""
    withdrawn_amounts: dict[str, str] = field(default_factory=dict)
    """By currency."""

    def add(self, compared: ComparedRecord) -> None:
        """Add what the present trunks change about a record."""
        record = compared.record
        change = compared.change()
        if standing := compared.standing(change):
            calls = {"leaves": self.withdrawn, "turns": self.turned, "returns": self.earlier, "elsewhere": self.earlier}
            calls[standing].append(compared.moving_call(standing))

        if compared.has_outdated_route:
            self.outdated.append(recorded_call(record))
            if change is None:
                self.repriced += 1
                change = compared.confirmation()

        if change is not None:
            self.changes.setdefault(change.kind, []).append(ChangedRecord(record.place, record.start_ms, change.value))
        elif compared.present.is_erased and compared.is_answered_with_partner:
            self.erased += 1

    def count(self, *kinds: CorrectionKind) -> int:
        """Return how many records get one of these kinds of correction; any kind, if none is given."""
        return sum(len(self.changes.get(kind, ())) for kind in kinds or self.changes)


def recorded_call(record: RecordToMatch) -> RecordedCall:
    """Return what the router needs to find a record's route."""
    return RecordedCall(record.record_key, record.start_ms, record.settled_direction)
