"""Adds legs to the own accounts once their records are final, and rebuilds those that did not come with a batch.

Source: docs/adr/0061.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence

from msgspec.structs import replace

from ledger.errors import StoreError
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.batch_turns import batch_turn
from ledgerd.carrier.billing.legs.batches import LegBatch
from ledgerd.carrier.billing.legs.call_database import CallDatabase
from ledgerd.carrier.billing.legs.call_quality import Score, add_quality
from ledgerd.carrier.billing.legs.called_numbers import (
    HashedCalledNumber,
    LookUpNumbers,
    settle_known_direction,
    with_known_number,
)
from ledgerd.carrier.billing.legs.damaged_database import writing_errors
from ledgerd.carrier.billing.legs.erased_calls import KeptNumber
from ledgerd.carrier.billing.legs.left_out import count_left_out, left_out_of
from ledgerd.carrier.billing.legs.leg import Leg, PortedNumber
from ledgerd.carrier.billing.legs.leg_table import append_legs
from ledgerd.carrier.billing.legs.making import BilledCall, LegMaker, warn_of_missing_prices
from ledgerd.carrier.billing.legs.partner_records import ChainEvent, RecordToMatch
from ledgerd.carrier.billing.legs.ported_calls import find_ported_numbers, store_ported_calls
from ledgerd.carrier.billing.legs.repeated_legs import RepeatedLegs
from ledgerd.carrier.billing.legs.rereading import KnownNumber, find_known_numbers, reread_height, select_for_rereading
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms

FindBilled = Callable[[str, Sequence[Leg]], Mapping[str, BilledCall]]
"""Returns by record how some calls with a partner were last billed."""
FindKept = Callable[[str], Mapping[str, KeptNumber]]
"""Returns by record what erasures have kept of the numbers of a partner's calls."""
_Place = tuple[str, str]
"""A partner, and the place of a record."""


class LegWriter:
    """Writes the table ``leg``. Each method is one transaction, and raises LedgerError if it stores nothing.

    Attributes:
        maker: makes legs by the present terms.
        unreadable: the partners whose journal or rates are damaged. Their calls get no price, and are read again later.
    """

    def __init__(
        self, tables: CallDatabase, look_up_numbers: LookUpNumbers, *, find_billed: FindBilled, find_kept: FindKept
    ) -> None:
        tables.use_legs()
        self._tables = tables
        self._look_up_numbers = look_up_numbers
        self._find_billed = find_billed
        self._find_kept = find_kept
        self._repeated = RepeatedLegs(tables)
        self.maker = LegMaker()
        self.unreadable = set[str]()

    def set_terms(self, terms: Sequence[PartnerTerms]) -> None:
        """Set the terms by which legs are priced. Those without terms have no price."""
        self.maker = LegMaker(terms)

    def add_batch(self, batch: LegBatch, height: int, time_ms: int) -> None:
        """Add the legs that came with the records of final blocks up to ``height``."""
        self._store(batch, (), *self._advancing_to(height, time_ms))

    def add_records(
        self, records: Sequence[RecordToMatch], height: int, time_ms: int, events: Sequence[ChainEvent] = ()
    ) -> None:
        """Rebuild and add the legs of the records of final blocks up to ``height``."""
        self._store(self._rebuild(self.maker.shifts.apply(records), {}), events, *self._advancing_to(height, time_ms))

    def add_records_again(
        self, records: Sequence[RecordToMatch], height: int, time_ms: int, events: Sequence[ChainEvent] = ()
    ) -> None:
        """Add the legs of those records of earlier blocks, up to ``height``, that ``rereading`` has removed."""
        records = select_for_rereading(self._tables, self.maker.shifts.apply(records))
        self._store(self._rebuild(records, {}), events, time_ms, f"reread_height = {height + 1}")

    def add_moved_calls(self, calls: Sequence[tuple[RecordToMatch, KnownNumber]], time_ms: int) -> None:
        """Add the legs of those calls from an account's former chain that ``rereading`` awaits."""
        records = select_for_rereading(self._tables, self.maker.shifts.apply([record for record, _ in calls]))
        moved = {(record.partner, record.place): known for record, known in calls}
        self._store(self._rebuild(records, moved), (), time_ms, "reread_height = reread_height")

    def _advancing_to(self, height: int, time_ms: int) -> tuple[int, str]:
        """Return the time of a step, which must be later than that of the previous one, and its progress."""
        time_ms = max(time_ms, self._tables.read_position().time_ms + 1)
        return time_ms, f"height = {height}, time_ms = {time_ms}"

    def _store(self, batch: LegBatch, events: Sequence[ChainEvent], time_ms: int, progress: str) -> None:
        """Write a batch. progress: SQL that updates the table ``about``."""
        tables = self._tables
        legs = batch.legs
        last_id = tables.read_position().last_id
        is_rereading = reread_height(tables) is not None
        with writing_errors():
            duplicates = self._repeated.find(legs, is_rereading=is_rereading)
            billed = [leg for index, leg in enumerate(legs) if index not in duplicates]
            with tables.transaction():
                if legs:
                    append_legs(tables.db, legs, duplicates=duplicates, last_id=last_id, time_ms=time_ms)
                    tables.reopen_days({(leg.partner, leg.start_ms // DAY_MS) for leg in legs})
                    add_quality(tables.db, _scores_of(billed))
                    store_ported_calls(tables, billed, legs if is_rereading else ())
                for partner in self.unreadable.intersection(leg.partner for leg in legs):
                    tables.db.execute("DELETE FROM book.applied WHERE partner = ?", [partner])
                count_left_out(tables.db, batch.left_out)
                for event in events:
                    tables.db.execute("INSERT OR IGNORE INTO book.event VALUES (?, ?, ?, ?, ?, ?)", list(event))
                tables.db.execute(f"UPDATE book.about SET {progress}, last_id = {last_id + len(legs)}")

    def _rebuild(self, records: Sequence[RecordToMatch], moved: Mapping[_Place, KnownNumber]) -> LegBatch:
        """Return the batch of some records, from the vault and from what is known of erased numbers."""
        linked = [record for record in records if record.partner]
        with writing_errors(), batch_turn(len(linked)):
            numbers = self._find_numbers(linked, moved)
            made = self.maker.make(linked, numbers)
            self.unreadable |= made.unreadable
            pairs = zip(made.legs, numbers, strict=True)
            self._restore_billed([leg for leg, called in pairs if lacks_number(leg, called, moved)])
        return LegBatch(made.legs, left_out_of(records))

    def _find_numbers(
        self, records: Sequence[RecordToMatch], moved: Mapping[_Place, KnownNumber]
    ) -> list[HashedCalledNumber]:
        is_rereading = bool(records) and reread_height(self._tables) is not None
        known = {**moved, **find_known_numbers(self._tables, records)} if is_rereading else {}
        ported = find_ported_numbers(self._tables, records) if known else {}
        places = [(record.partner, record.place) for record in records]
        directed = list(map(settle_known_direction, records, map(known.get, places), strict=True))
        numbers = self.maker.look_up(directed, self._look_up_numbers)
        return [
            complete_number(called, record, known.get(place), ported.get(place), self._kept_number)
            for called, record, place in zip(numbers, directed, places, strict=True)
        ]

    def _kept_number(self, record: RecordToMatch) -> KeptNumber | None:
        return None if record.partner in self.unreadable else self._find_kept(record.partner).get(record.place)

    def _restore_billed(self, legs: Sequence[Leg]) -> None:
        by_partner = defaultdict[str, list[Leg]](list)
        for leg in legs:
            if (leg.billed_answer_ms or leg.is_corrected) and self.maker.has_rates(leg.partner):
                by_partner[leg.partner].append(leg)
        for partner, own in by_partner.items():
            try:
                self.maker.restore_billed(own, self._find_billed(partner, own))
            except StoreError as error:
                warn_of_missing_prices(own[0], error.sentence())


def complete_number(
    called: HashedCalledNumber,
    record: RecordToMatch,
    before: KnownNumber | None,
    ported: PortedNumber | None,
    find_kept: Callable[[RecordToMatch], KeptNumber | None],
) -> HashedCalledNumber:
    """Add to the vault's answer what was known of a number before, or else what an erasure has kept."""
    if before is not None:
        # A moved call may have needed more digits by the time of its erasure.
        if called.number is None and (kept := find_kept(record)) and len(kept.known.prefix) > len(before.prefix):
            before = before._replace(prefix=kept.known.prefix)
        called = with_known_number(called, record, before)
    if (not called.prefix or called.lrn == "") and (kept := find_kept(record)) is not None:
        called = with_known_number(called, record, kept.known)
        ported = ported or kept.ported
    return called if ported is None else _with_known_lrn(called, ported)


def lacks_number(leg: Leg, called: HashedCalledNumber, moved: Mapping[_Place, KnownNumber]) -> bool:
    """Return whether a call lacks the digits that price it, or has only those needed when its account moved."""
    if called.lrn == "" and leg.units is None:
        return True
    if called.prefix and called.shown_digits is None and (before := moved.get((leg.partner, leg.place))):
        return called.prefix == before.prefix
    return not called.prefix


def _with_known_lrn(called: HashedCalledNumber, before: PortedNumber) -> HashedCalledNumber:
    """Return the number of a ported call that is read again. Erasing its caller takes only the LRN."""
    is_erased = called.shown_digits is None
    return replace(called, prefix=before.dialled if is_erased else called.prefix, lrn=called.lrn or before.lrn)


def _scores_of(legs: Sequence[Leg]) -> Iterator[Score]:
    for leg in legs:
        if leg.facts.mos_milli:
            mos = leg.quality_scale, leg.facts.mos_milli, leg.facts.mos_gain_milli
            yield Score(leg.start_ms, leg.partner, leg.trunk, leg.destination, *mos)
