"""Stops the closing of calls that a deck prices by a doubtful assumption, until a person has confirmed it.

Source: docs/settle/rates.md, "Questions".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from ledger.errors import ConfigError, StoreError
from ledger.partner_references import NO_CALLER_NUMBER
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.leg_table import LEGS
from ledgerd.carrier.billing.sums.account_calls import units_sql
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.reconciliation import Size
from ledgerd.carrier.partners.own_rates import OwnRates
from ledgerd.carrier.partners.partner_profiles import PartnerProfile, deck_key
from ledgerd.carrier.partners.rate_drafts import format_start
from ledgerd.carrier.reconciliation.findings import Finding
from ledgerd.carrier.routed_calls.quotes import Quote
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.sources.service.source_questions import Question, question_id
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


def find_deck_questions(service: CarrierService, span_ms: tuple[int, int], partner: str = "") -> list[Question]:
    """Return the open questions about the decks that price calls in a span of time. Blocks; raises StoreError.

    partner: empty for all.
    """
    questions = list[Question]()
    for runner in list(service.chains.values()):
        if runner.accounts is None or (follower := runner.settlement.follower) is None:
            continue
        try:
            for name in sorted(name for name in runner.partners if partner in {"", name}):
                questions += _about_partner(service.carrier, follower.tables, name, span_ms)
        except StoreError:
            if runner.settlement.follower is follower:
                raise
    return questions


def _about_partner(
    carrier: Carrier, tables: DatabaseReader, partner: str, span_ms: tuple[int, int]
) -> Iterator[Question]:
    profile = PartnerProfile(carrier, partner)
    try:
        decks = profile.read().decks
    except ConfigError as error:
        yield Question(
            id=question_id("deck answers", partner),
            source="",
            text=f"The saved answers and open questions about the decks of {partner} cannot be read: "
            f"{error.sentence()}. Restore the file from a backup, or delete it and check the rates.",
            missing=[Finding("misread", partner, *span_ms, Size(1), wording="unread_answers")],
        )
        return
    asked = defaultdict[str, dict[str, list[DeckQuestion]]](dict)
    for key, deck in decks.items():
        for question in (question for question in deck.questions if question.stops_closing):
            asked[key].setdefault(question.subject, []).append(question)
    if not asked:
        return
    account = OwnRates(carrier, partner)
    schedule = account.read_schedule()
    for tariff in schedule.tariffs():
        key, rates = deck_key(tariff.direction, tariff.product), schedule.rates(tariff)
        for subject, questions in asked[key].items():
            by_upload = {number: each for each in questions for number in rates.uploads if str(number) == each.upload}
            groups = _read_calls(tables, tariff, rates, span_ms, subject=subject) if by_upload else []
            if not (priced := _group_by_upload(groups, rates, by_upload)):
                continue
            number = min(priced)
            reading, start = by_upload[number].reading, format_start(rates.uploads[number].from_ms, account.zone())
            others = "".join(f"If {other}, " for other in list(by_upload[number].alternatives)[:1]) or "Otherwise, "
            yield Question(
                id=question_id("deck", partner, key, subject, sorted(by_upload)),
                source="",
                text=f"In the account with {partner}, {reading}. {others}upload the deck again from {start} with that "
                "answer. The value is what its calls cost as it is read now. A confirmation also applies to later "
                "decks.",
                missing=[_as_missing(partner, calls) for calls in priced.values()],
                confirm=partial(profile.confirm_deck, key, by_upload[number]),
            )


def _read_calls(
    tables: DatabaseReader, tariff: Tariff, rates: TariffRates, span_ms: tuple[int, int], *, subject: str
) -> list[_Calls]:
    import duckdb

    stage = " + ".join(f"(start_ms >= {upload.from_ms})::INTEGER" for upload in rates.uploads.values())
    callers = f"AND origin = {NO_CALLER_NUMBER}" if subject == INVALID_CALLER_RATE else ""
    query = f"""SELECT coalesce(prefix, ''), max(currency), min(start_ms), max(start_ms), count(*),
            sum((talk_ms + 999) // 1000)::BIGINT, {units_sql("sum(price)")}
        FROM {LEGS} WHERE partner = ? AND direction = ? AND coalesce(product, '') = ? AND start_ms >= ?
            AND start_ms < ? AND outcome <> 'duplicate' AND talk_ms > 0 AND price IS NOT NULL {callers}
        GROUP BY prefix, {stage}"""  # noqa: S608 - only constants and integers are inserted
    try:
        return list(map(_Calls._make, tables.fetch_rows(query, [*tariff, *span_ms])))
    except duckdb.Error as error:
        raise StoreError(f"cannot read the settlement database: {str(error).splitlines()[0]}") from None


def _group_by_upload(groups: Sequence[_Calls], rates: TariffRates, uploads: Collection[int]) -> dict[int, list[_Calls]]:
    """Return the calls that each of some uploads prices."""
    by_prefix, priced = dict[str, list[Rate]](), defaultdict[int, list[_Calls]](list)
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


def _as_missing(partner: str, groups: Sequence[_Calls]) -> Finding:
    return Finding(
        kind="misread",
        partner=partner,
        from_ms=min(calls.first_ms for calls in groups),
        until_ms=max(calls.last_ms for calls in groups) + 1,
        size=Size(sum(calls.calls for calls in groups), sum(calls.seconds for calls in groups)),
        price=Quote(sum(calls.units for calls in groups), groups[0].currency),
        wording="assumed_terms",
    )
