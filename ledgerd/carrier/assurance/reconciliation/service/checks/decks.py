"""Checks whether the prices of calls depend on something that no deck or person has stated.

Source: docs/settle/rates.md, "Questions".
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from ledger.errors import ConfigError, StoreError
from ledger.partner_references import NO_CALLER_NUMBER
from ledgerd.base.tables.sql import render_sql
from ledgerd.carrier.assurance.reconciliation.service.checks.facts import Facts
from ledgerd.carrier.backoffice.partners.own_rates import OwnRates
from ledgerd.carrier.backoffice.partners.partner_profiles import PartnerProfile, deck_key
from ledgerd.carrier.backoffice.partners.rate_drafts import format_start
from ledgerd.carrier.backoffice.partners.service.rate_review.rated_numbers import find_calls_in_doubt
from ledgerd.carrier.billing.findings import Advice, Finding, Question, question_id
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.damaged_database import reading_errors
from ledgerd.carrier.billing.legs.leg_table import LEGS
from ledgerd.carrier.billing.sums.account_calls import units_sql
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.reconciliation import Size
from ledgerd.carrier.mediation.routed_calls.quotes import Quote
from ledgerd.cdr.platforms.leg_direction import INCOMING
from ledgerd.file_checks.verdict.profiles import DeckQuestion
from ledgerd.rating.decks.workbook.origin_conditions import INVALID_CALLER_RATE
from ledgerd.rating.schedule.rates import Rate, Tariff
from ledgerd.rating.schedule.tariff_rates import TariffRates, in_batches


class _Calls(NamedTuple):
    """The priced calls to one prefix between two uploads."""

    prefix: str
    currency: str
    first_ms: int
    last_ms: int
    calls: int
    seconds: int
    units: int


def find_unrated_ported_calls(facts: Facts) -> Iterator[Finding]:
    """Find the ported calls whose price depends on which number is rated, until a person has said that."""
    for doubt in find_calls_in_doubt(facts.runners, facts.partner, facts.from_ms, facts.until_ms):
        partner, direction, product = doubt.tariff
        size = Size(doubt.calls, doubt.seconds)
        way = "from" if direction == INCOMING else "to"
        rates = f"the {product} rates" if product else "the rates"
        options = f"--direction {direction} --product {product}" if product else f"--direction {direction}"
        advice = Advice(
            text=f"{{size}} {way} {partner} whose price by LRN differs from that by dialled number",
            remedy=f"Specify whether {rates} apply to the LRN or to the dialled number",
            command=f"ledgerctl rates rate-by {partner} lrn|number {options}",
        )
        price = Quote(doubt.units, doubt.currency)
        yield Finding("rate_by", partner, doubt.first_ms, facts.until_ms, size, price=price, advice=advice)


def find_assumed_terms(facts: Facts) -> Iterator[Finding]:
    """Find the calls that a deck prices by an assumption. A likely one is only a notice."""
    span_ms = facts.from_ms, facts.until_ms
    for runner in facts.runners:
        if runner.accounts is None or (follower := runner.settlement.follower) is None:
            continue
        try:
            for name in sorted(name for name in runner.partners if facts.partner in {"", name}):
                yield from _about_partner(facts.service.carrier, follower.tables, name, span_ms)
        except StoreError:
            if runner.settlement.follower is follower:
                raise


def _about_partner(
    carrier: Carrier, tables: DatabaseReader, partner: str, span_ms: tuple[int, int]
) -> Iterator[Finding]:
    profile = PartnerProfile(carrier, partner)
    try:
        decks = profile.read().decks
    except ConfigError as error:
        unreadable = Question(
            id=question_id("deck answers", partner),
            source="",
            text=f"The saved answers and open questions about the decks of {partner} cannot be read: "
            f"{error.sentence()}. Restore the file from a backup, or delete it and check the rates.",
        )
        yield Finding("misread", partner, *span_ms, Size(1), wording="unread_answers", question=unreadable)
        return
    asked = defaultdict[str, dict[str, list[DeckQuestion]]](dict)
    for key, deck in decks.items():
        for guess in deck.questions:
            asked[key].setdefault(guess.subject, []).append(guess)
    if not asked:
        return
    account = OwnRates(carrier, partner)
    schedule = account.read_schedule()
    for tariff in schedule.tariffs():
        key = deck_key(tariff.direction, tariff.product)
        rates = schedule.rates(tariff)
        for subject, questions in asked[key].items():
            by_upload = {number: each for each in questions for number in rates.uploads if str(number) == each.upload}
            groups = _read_calls(tables, tariff, rates, span_ms, subject=subject) if by_upload else []
            if not (priced := _group_by_upload(groups, rates, by_upload)):
                continue
            number = min(priced)
            reading = by_upload[number].reading
            start = format_start(rates.uploads[number].from_ms, account.zone())
            others = "".join(f"If {other}, " for other in list(by_upload[number].alternatives)[:1]) or "Otherwise, "
            question = Question(
                id=question_id("deck", partner, key, subject, sorted(by_upload)),
                source="",
                text=f"In the account with {partner}, {reading}. {others}upload the deck again from {start} with that "
                "answer. Its calls are valued at the rates as read. A confirmation also applies to later "
                "decks.",
                confirm=partial(profile.confirm_deck, key, by_upload[number]),
            )
            for upload, calls in priced.items():
                yield _as_finding(partner, calls, question, stops_closing=by_upload[upload].stops_closing)


def _read_calls(
    tables: DatabaseReader, tariff: Tariff, rates: TariffRates, span_ms: tuple[int, int], *, subject: str
) -> list[_Calls]:

    stage = " + ".join(render_sql(t"(start_ms >= {upload.from_ms})::INTEGER") for upload in rates.uploads.values())
    callers = f"AND origin = {NO_CALLER_NUMBER}" if subject == INVALID_CALLER_RATE else ""
    query = f"""SELECT coalesce(prefix, ''), max(currency), min(start_ms), max(start_ms), count(*),
            sum((talk_ms + 999) // 1000)::BIGINT, {units_sql("sum(price)")}
        FROM {LEGS} WHERE partner = ? AND direction = ? AND coalesce(product, '') = ? AND start_ms >= ?
            AND start_ms < ? AND outcome <> 'duplicate' AND talk_ms > 0 AND price IS NOT NULL {callers}
        GROUP BY prefix, {stage}"""  # noqa: S608 - only constants and integers are inserted
    with reading_errors():
        return list(map(_Calls._make, tables.fetch_rows(query, [*tariff, *span_ms])))


def _group_by_upload(groups: Sequence[_Calls], rates: TariffRates, uploads: Collection[int]) -> dict[int, list[_Calls]]:
    """Return the calls that each of some uploads prices."""
    by_prefix = dict[str, list[Rate]]()
    priced = defaultdict[int, list[_Calls]](list)
    for batch in in_batches({calls.prefix[:length] for calls in groups for length in rates.lengths}):
        by_prefix |= rates.read(batch)
    for calls in groups:
        if numbers := _uploads_of(calls, by_prefix).intersection(uploads):
            priced[max(numbers)].append(calls)
    return priced


def _uploads_of(calls: _Calls, by_prefix: Mapping[str, Sequence[Rate]]) -> set[int]:
    """Return the uploads that may have priced any of some calls."""
    uploads = set[int]()
    for length in range(len(calls.prefix), 0, -1):
        rates = by_prefix.get(calls.prefix[:length], ())
        valid = [rate for rate in rates if rate.from_ms <= calls.last_ms and calls.first_ms < rate.until_ms]
        uploads.update(rate.upload for rate in valid)
        if any(
            rate.from_ms <= calls.first_ms and calls.last_ms < rate.until_ms and not rate.condition for rate in valid
        ):
            break
    return uploads


def _as_finding(partner: str, groups: Sequence[_Calls], question: Question, *, stops_closing: bool) -> Finding:
    return Finding(
        kind="misread",
        partner=partner,
        from_ms=min(calls.first_ms for calls in groups),
        until_ms=max(calls.last_ms for calls in groups) + 1,
        size=Size(sum(calls.calls for calls in groups), sum(calls.seconds for calls in groups)),
        price=Quote(sum(calls.units for calls in groups), groups[0].currency),
        wording="assumed_terms",
        stops_closing=stops_closing,
        question=question,
    )
