"""Copies the rate decks that release 1.2.0 kept as agreements in an account's journal to a rate schedule.

Every code keeps the rate that it had at every instant. The journal's files stay as they are, so an interrupted
migration starts again from the beginning.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Any, NamedTuple

from msgspec.structs import replace

from ledger.codec import decode
from ledger.state.agreements import pair_of
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.decks.price_conditions import PriceListConditions
from ledgerd.rating.decks.rate_table import RateTerms
from ledgerd.rating.periods import Calendar
from ledgerd.rating.rate_layers import FOREVER_MS
from ledgerd.rating.schedule.deck_files import write_deck_file
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING, Tariff
from ledgerd.rating.schedule.store import ScheduleStore
from ledgerd.settlement.messages.account_messages import BillingTerms
from ledgerd.settlement.messages.agreement_terms import Terms
from ledgerd.settlement.messages.encrypted_messages import ConditionalPrices, MessageContents
from ledgerd.settlement.messages.own_journal import OwnJournal
from ledgerd.settlement.messages.partner_messages import OfferStep
from ledgerd.settlement.messages.terms import PriceRow, conditions_from_terms, rate_of


class _Agreement(NamedTuple):
    entry: int
    start_ms: int
    terms: Terms
    billing: BillingTerms
    step: OfferStep


def copy_decks_to_schedule(journal: OwnJournal, store: ScheduleStore, own: str, partner: str) -> None:
    """Create the schedule, with an upload for each deck that applies at some time. Raises StoreError."""
    # If the journal is lost, this fails before any schedule is replaced.
    journal.read_entry(1)
    agreements = list(_read_agreements(journal))
    introduced_by = {pin.digest: each for each in reversed(agreements) for pin in each.terms.decks if pin}
    in_force = [
        each
        for position, each in enumerate(agreements, 1)
        if all(each.start_ms < later.start_ms for later in agreements[position:])
    ]
    store.create()
    staged = store.path.with_name(f".{store.path.name}.deck")
    for side, charged_by in enumerate(pair_of(own, partner)):
        tariff, previous = Tariff(partner, INCOMING if charged_by == own else OUTGOING), None
        for agreement in in_force:
            if (pin := agreement.terms.decks[side]) is None or pin == previous:
                continue
            source, previous = introduced_by[pin.digest], pin
            rows, conditions = _read_deck(journal, source.entry, pin.digest)
            file = write_deck_file(staged, _stated_rows(rows, agreement.start_ms), agreement.start_ms)
            rounding = CallRounding(agreement.terms.call_places, is_up=agreement.billing.rounding == "up")
            terms = RateTerms(agreement.billing.currencies[side], rounding, conditions)
            upload = store.read().draft_upload(tariff, "replace", file, terms)
            store.apply([(replace(upload, actor=source.step.actor, time_ms=source.step.time_ms), file)])
            staged.unlink()


def _read_agreements(journal: OwnJournal) -> Iterator[_Agreement]:
    for number, entry in enumerate(journal.entries(), 1):
        messages = [decode(message, MessageContents) for message in entry.messages]
        for position, message in enumerate(messages):
            if message.offered is not None:
                billing, step = messages[position - 1].account, messages[position + 1].account
                assert isinstance(billing, BillingTerms)
                assert isinstance(step, OfferStep)
                start_ms = Calendar(((0, billing.start_zone),)).start_ms(message.offered.offer.first_day)
                yield _Agreement(number, start_ms, message.offered.terms, billing=billing, step=step)


def _read_deck(journal: OwnJournal, entry: int, digest: bytes) -> tuple[list[PriceRow], PriceListConditions]:
    messages = (decode(message, MessageContents) for message in journal.read_entry(entry).messages)
    all_parts = (message.prices or message.conditional for message in messages)
    parts = {part.first: part for part in all_parts if part is not None and part.digest == digest}
    rows: list[PriceRow] = [row for part in parts.values() for row in part.rows]
    if isinstance(first_part := parts[0], ConditionalPrices):
        return rows, conditions_from_terms(first_part.conditions, rows)
    return rows, PriceListConditions((), "", "UTC", ())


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
