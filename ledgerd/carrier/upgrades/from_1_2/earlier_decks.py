"""Copies the rate decks that release 1.2.0 kept as agreements in an account's journal to a rate schedule.

Every code keeps the rate that it had at every instant. The journal's files stay as they are, so an interrupted
migration starts again from the beginning.
"""

from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Any, NamedTuple

from msgspec.structs import replace

from ledger.state.agreements import pair_of
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.carrier.billing.formats.price_lists import PriceRow, conditions_from_terms, rate_of
from ledgerd.carrier.billing.journal.earlier_journals import EarlierTerms, read_deck, read_terms
from ledgerd.carrier.billing.journal.own_journal import JournalEntry, OwnJournal
from ledgerd.carrier.installation.directory import Chain
from ledgerd.carrier.installation.own_chains import read_own_partner
from ledgerd.rating.decks.price_conditions import PriceListConditions
from ledgerd.rating.decks.rate_table import RateTerms
from ledgerd.rating.periods import Calendar
from ledgerd.rating.rate_layers import FOREVER_MS
from ledgerd.rating.schedule.deck_files import write_deck_file
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING, Tariff
from ledgerd.rating.schedule.store import ScheduleStore


class _Agreement(NamedTuple):
    entry: int
    start_ms: int
    stored: EarlierTerms


def convert_rates(chain: Chain) -> None:
    """Give the account on a chain of its own a schedule, unless it has one. Raises LedgerError."""
    if not chain.has_single_account:
        return
    journal = OwnJournal(chain.settlement, read_secret(chain.member_secret))
    if not journal.has_schedule:
        with journal.changing():
            _copy_decks(journal, journal.rates, chain.carrier.name, read_own_partner(chain.settlement))
            journal.append(JournalEntry(now_ms(), rate_steps=len(journal.rates.read().steps)))


def _copy_decks(journal: OwnJournal, store: ScheduleStore, own: str, partner: str) -> None:
    """Create the schedule, with an upload for each deck that applies at some time. Raises StoreError."""
    # If the journal is lost, this fails before any schedule is replaced.
    journal.read_entry(1)
    agreements = list(_read_agreements(journal))
    introduced_by = {pin.digest: each for each in reversed(agreements) for pin in each.stored.decks if pin}
    in_force = [
        each
        for position, each in enumerate(agreements, 1)
        if all(each.start_ms < later.start_ms for later in agreements[position:])
    ]
    store.create()
    staged = store.path.with_name(f".{store.path.name}.deck")
    for side, charged_by in enumerate(pair_of(own, partner)):
        tariff = Tariff(partner, INCOMING if charged_by == own else OUTGOING)
        previous = None
        for agreement in in_force:
            if (pin := agreement.stored.decks[side]) is None or pin == previous:
                continue
            source = introduced_by[pin.digest]
            previous = pin
            rows, conditions = _read_deck(journal, source.entry, pin.digest)
            file = write_deck_file(staged, _stated_rows(rows, agreement.start_ms), agreement.start_ms)
            account_terms = agreement.stored.version.terms
            terms = RateTerms(account_terms.currencies[side], account_terms.rounding, conditions)
            upload = store.read().draft_upload(tariff, "replace", file, terms)
            store.apply([(replace(upload, actor=source.stored.actor, time_ms=source.stored.time_ms), file)])
            staged.unlink()


def _read_agreements(journal: OwnJournal) -> Iterator[_Agreement]:
    for number, entry in enumerate(journal.entries(), 1):
        for stored in read_terms(entry.messages):
            terms = stored.version.terms
            yield _Agreement(number, Calendar(((0, terms.zone),)).start_ms(terms.first_day), stored)


def _read_deck(journal: OwnJournal, entry: int, digest: bytes) -> tuple[list[PriceRow], PriceListConditions]:
    rows, conditions = read_deck(journal.read_entry(entry).messages, digest)
    if conditions is None:
        return rows, PriceListConditions((), "", "UTC", ())
    return rows, conditions_from_terms(conditions, rows)


def _stated_rows(rows: Sequence[PriceRow], start_ms: int) -> Iterator[tuple[Any, ...]]:
    rates = sorted(map(rate_of, rows), key=lambda rate: (rate.prefix, rate.condition, rate.from_ms))
    for _, group in groupby(rates, lambda rate: (rate.prefix, rate.condition)):
        of_code = list(group)
        if of_code[0].from_ms > start_ms:
            # In release 1.2.0, the code had no rate until its first row took effect.
            of_code.insert(0, replace(of_code[0], from_ms=0, until_ms=0, rate=None))
        for rate in of_code:
            validity = rate.from_ms, None if rate.until_ms == FOREVER_MS else rate.until_ms
            amounts = rate.rate, rate.first_rate, rate.fee, rate.least
            seconds = rate.minimum_s, rate.increment_s, rate.grace_s, rate.included_s
            yield rate.prefix, 0, rate.condition, *validity, *amounts, *seconds, rate.destination
