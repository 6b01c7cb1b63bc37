"""Sends rate notices, and describes them for commands and pages.

Source: docs/settle/rates.md.
"""

import tempfile
from collections import Counter
from collections.abc import Sequence
from datetime import date
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import asdict

from ledger.errors import ConfigError
from ledger.texts import Setting, Text
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.limited_worker import read_within_limits
from ledgerd.carrier.billing.formats.account_parts import clean_actor
from ledgerd.carrier.billing.formats.file_errors import errors_about
from ledgerd.carrier.billing.formats.price_lists import ConditionalPriceRow, PriceRow, price_rows_for_terms, rate_of
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.terms.deck_terms import check_terms_apply, describe_rounding
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.carrier.billing.terms.rate_views import RateView, rate_view
from ledgerd.carrier.settlement.agreements.terms_reader import read_partner_terms
from ledgerd.carrier.settlement.calls.rate_impact import NO_EFFECT, RateImpact, estimate_impact
from ledgerd.carrier.settlement.history.notice_history import notice_days_of, notices_of
from ledgerd.carrier.settlement.messages.claims import split_for_messages
from ledgerd.carrier.settlement.messages.encrypted_messages import PART_BYTES_MAX, MessageContents
from ledgerd.carrier.settlement.messages.rate_notices import (
    ChangeKind,
    ProductRateNotice,
    RateChange,
    RateNotice,
    RatePart,
    SentNotice,
    apply_notice,
    product_of,
)
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from ledgerd.rating.decks.deck_database import deck_database
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.decks.price_conditions import describe_condition
from ledgerd.rating.decks.price_list import load_price_list
from ledgerd.rating.money import format_total
from ledgerd.rating.periods import EPOCH, format_day
from ledgerd.rating.schedule.rates import INCOMING, Tariff

DELIVERY_MS: Final = 600_000
"""Time allowed for a notice to reach a block, where its notice period begins."""


class NoticeSummary(msgspec.Struct, frozen=True):
    """A rate notice, as shown to users."""

    id: str
    """Empty in a preview."""
    partner: str
    sender: str
    actor: str
    currency: str
    sent_ms: int
    effective_ms: int
    last_change_ms: int
    increases: int
    decreases: int
    added: int
    removed: int
    problem: str
    """The reason why the notice is void; empty if it is valid."""
    product: str = ""
    """Empty for the default product."""


class ChangeView(msgspec.Struct, frozen=True):
    """A rate change, with its traffic and estimated effect in the month given by ``RateImpact``."""

    prefix: str
    destination: str
    condition: str
    kind: ChangeKind
    from_ms: int
    old: RateView | None
    new: RateView | None
    seconds: int
    effect: str


class NoticeDetails(msgspec.Struct, frozen=True):
    """A rate notice with its changes, largest effect first."""

    notice: NoticeSummary
    changes: list[ChangeView]
    impact: RateImpact
    notes: list[str]


class Notice(NamedTuple):
    """A rate notice, and the agreement that it belongs to."""

    terms: PartnerTerms
    sent: SentNotice


class DraftNotice(NamedTuple):
    """A rate notice that has not been sent."""

    notice: Notice
    rates: list[PriceRow]
    notes: list[str]
    """How the file was read."""


def read_agreements(settlement: SettlementClient, partner: str) -> list[PartnerTerms]:
    """Return the terms of all agreements with a partner, the earliest first."""
    settlement.check_member(partner)
    links = [link for link in settlement.key_store.read_reference_keys() if link.member_id == partner]
    entry = settlement.agreement_with(partner)
    mail = settlement.correspondence(partner)
    return read_partner_terms(settlement.member_id, partner, links, entry, mail, ())[0]


def list_notices(agreements: Sequence[PartnerTerms]) -> list[Notice]:
    """Return the notices of both carriers, the latest first."""
    notices = [Notice(terms, sent) for terms in agreements for sent in notices_of(terms)]
    return sorted(notices, key=lambda notice: -notice.sent.height)


def notice_periods(agreements: Sequence[PartnerTerms]) -> dict[str, int]:
    """Return the notice period in days for each partner to which we can send notices."""
    latest = {terms.partner: terms for terms in agreements}
    charging = [terms for terms in latest.values() if any(tariff.direction == INCOMING for tariff in terms.decks)]
    return {terms.partner: days for terms in charging if (days := notice_days_of(terms)) is not None}


def draft_notice(
    settlement: SettlementClient,
    partner: str,
    file: Path,
    effective: str,
    *,
    is_complete: bool,
    actor: str,
    product: str = "",
) -> DraftNotice:
    """Read new rates from a file, and return the notice that would announce them. Raises LedgerError.

    effective: a day, in UTC; empty: the first day on which increases are allowed.
    """
    agreements = read_agreements(settlement, partner)
    entry = settlement.agreement_with(partner)
    if not agreements or entry is None or entry.last_day is not None:
        raise ConfigError("there is no agreement with this partner", where=partner)
    terms = agreements[-1]
    sent_ms = now_ms() + DELIVERY_MS
    notice_days = notice_periods(agreements).get(partner)
    if notice_days is None:
        hint = "Create a new agreement with a notice period and your own rate deck"
        raise ConfigError("the agreement does not allow you to send rate notices", where=partner, hint=hint)
    deck = terms.decks.get(Tariff(partner, INCOMING, product))
    if deck is None:
        raise ConfigError("the agreement has no rates of yours for this product", Setting("product"), actual=product)
    first_day = sent_ms // DAY_MS + notice_days + 1
    day = _parse_effective_day(effective) if effective else first_day
    with errors_about(Setting("file", option="--prices")):
        rates, notes = _read_rates(file, terms, is_complete=is_complete)
    notice = RateNotice(terms.agreement, [], day * DAY_MS, is_complete, clean_actor(actor))
    if product:
        notice = ProductRateNotice(**asdict(notice), product=product)
    if deck.conditions is not None and not isinstance(rates[0], ConditionalPriceRow):
        rates = [ConditionalPriceRow(**asdict(row), first_rate=row.rate, least=0, condition="") for row in rates]
    applied = apply_notice(deck.rows, notice, rates, sent_ms=sent_ms, notice_days=notice_days)
    if applied.problem and applied.changes and day < first_day:
        applied = applied._replace(problem=f"{applied.problem}; the earliest effective date is {format_day(first_day)}")
    elif not (applied.problem or applied.changes):
        applied = applied._replace(problem="the file contains the same rates as the agreement")
    return DraftNotice(
        Notice(
            terms,
            SentNotice(
                id="",
                sender=settlement.member_id,
                height=0,
                sent_ms=sent_ms,
                notice=notice,
                before=deck.rows,
                applied=applied,
            ),
        ),
        rates,
        notes,
    )


def send_notice(settlement: SettlementClient, draft: DraftNotice) -> Notice:
    """Send a notice with the submit key, and return it once it is final. Raises LedgerError if it would be void."""
    terms, sent = draft.notice
    if sent.applied.problem:
        raise ConfigError(sent.applied.problem, where=terms.partner)
    parts = [
        RatePart(
            [row for row in rows if not isinstance(row, ConditionalPriceRow)],
            [row for row in rows if isinstance(row, ConditionalPriceRow)],
        )
        for rows in split_for_messages(draft.rates, PART_BYTES_MAX)
    ]
    ids = settlement.send_messages(terms.partner, [MessageContents(rates=part) for part in parts])
    notice = msgspec.structs.replace(sent.notice, parts=ids)
    (tx_id,) = settlement.send_messages(terms.partner, [MessageContents(rates=notice)])
    return next(
        each for each in list_notices(read_agreements(settlement, terms.partner)) if each.sent.id == tx_id.hex()
    )


def summarize_notice(notice: Notice) -> NoticeSummary:
    """Return the figures of a notice."""
    terms, sent = notice
    kinds = Counter(change.kind for change in sent.applied.changes)
    return NoticeSummary(
        id=sent.id,
        partner=terms.partner,
        sender=sent.sender,
        actor=sent.notice.actor,
        currency=(terms.their_currency if sent.sender == terms.partner else "") or terms.currency,
        sent_ms=sent.sent_ms,
        effective_ms=sent.effective_ms,
        last_change_ms=sent.last_change_ms,
        increases=kinds["increase"],
        decreases=kinds["decrease"],
        added=kinds["new"],
        removed=kinds["removed"],
        problem=sent.applied.problem,
        product=product_of(sent.notice),
    )


def describe_notice(tables: DatabaseReader, notice: Notice, notes: Sequence[str] = (), limit: int = 0) -> NoticeDetails:
    """Return what a notice changes, and what that would have cost. limit: list at most this many changes; 0: all."""
    impact, effects, impact_notes = estimate_impact(tables, *notice)
    # A prefix may change several times, or for several conditions. Its traffic is shown once.
    rows = [(change, effects.pop(change.prefix, NO_EFFECT)) for change in notice.sent.applied.changes]
    rows.sort(key=lambda row: (-abs(row[1].units), row[0].kind not in {"increase", "removed"}))
    changes = [_change_view(change, effect.seconds, effect.units) for change, effect in rows[: limit or None]]
    return NoticeDetails(summarize_notice(notice), changes, impact, [*notes, *impact_notes])


def _change_view(change: RateChange, seconds: int, units: int) -> ChangeView:
    return ChangeView(
        prefix=change.prefix,
        destination=next((row.destination for row in (change.new, change.old) if row and row.destination), ""),
        condition=describe_condition(change.condition) if change.condition else "",
        kind=change.kind,
        from_ms=change.from_ms,
        old=None if change.old is None else rate_view(rate_of(change.old)),
        new=None if change.new is None else rate_view(rate_of(change.new)),
        seconds=seconds,
        effect=format_total(units),
    )


def _parse_effective_day(text: str) -> int:
    try:
        day = (date.fromisoformat(text) - EPOCH).days
    except ValueError:
        raise ConfigError("invalid date", where=Setting("effective"), expected="e.g. 2027-02-01", actual=text) from None
    today = now_ms() // DAY_MS
    if not today <= day <= today + 2 * 366:
        hint = "Rates for past days require a new agreement" if day < today else ""
        raise ConfigError(
            "must be between today and two years from now", where=Setting("effective"), actual=text, hint=hint
        )
    return day


def _read_rates(file: Path, terms: PartnerTerms, *, is_complete: bool) -> tuple[list[PriceRow], list[str]]:
    """Return the rows of a rate deck in the form of the agreed deck, and notes on how the file was read."""
    return read_within_limits(
        file, partial(_parse_rates, file, terms.currency, terms.rounding, is_complete=is_complete)
    )


def _parse_rates(
    file: Path, currency: str, agreed: CallRounding, *, is_complete: bool
) -> tuple[list[PriceRow], list[str]]:
    with tempfile.TemporaryDirectory(prefix="ledger-settle-") as folder, deck_database(Path(folder)) as db:
        deck = load_price_list(db, file, Path(folder))
        if deck.currency not in {"", currency}:
            raise ConfigError("wrong currency", where=str(file), expected=currency, actual=deck.currency)
        check_terms_apply(deck, file)
        if deck.stated_rounding is not None and deck.stated_rounding != agreed:
            raise ConfigError(
                "a rate notice cannot change how calls are rounded",
                where=str(file),
                expected=describe_rounding(agreed),
                actual=describe_rounding(deck.stated_rounding),
                hint="Remove this term from the file, or propose a new agreement",
            )
        ((blocked,),) = db.execute("SELECT min(prefix) FROM price_list WHERE rate IS NULL").fetchall()
        if blocked is not None and not is_complete:
            hint = "To remove prefixes, send the complete deck without them"
            raise ConfigError("a prefix has no rate", where=str(file), actual=blocked, hint=hint)
        rows = price_rows_for_terms(db, str(file), has_conditions=bool(deck.conditions or deck.has_more_terms))
    if not rows:
        raise ConfigError("the file contains no rates", where=str(file))
    rounding = f"calls are {describe_rounding(agreed)} as agreed, whatever the file's rounding column says"
    remarks = [rounding * deck.has_rounding_column, deck.describe_assumed_unit(currency)]
    return rows, [*(Text(note).plain() for note in deck.notes), *filter(None, remarks)]
