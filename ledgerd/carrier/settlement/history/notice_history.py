"""Applies the rate notices in two carriers' messages to the terms of their agreement.

Source: docs/settle/rates.md, "Rules".
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, fields, replace

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.formats.price_lists import PriceRow
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms, TermsChange
from ledgerd.carrier.settlement.messages.correspondence import Correspondence, ReceivedMessage
from ledgerd.carrier.settlement.messages.rate_notices import (
    AppliedNotice,
    RateNotice,
    RatePart,
    SentNotice,
    apply_notice,
    product_of,
)
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING, Tariff

_histories: dict[tuple[str, Tariff, int], list[SentNotice]] = {}
"""The notices by member, tariff and agreement, as they were last applied. A large deck takes seconds, and the terms
are read again after every message."""


@dataclass(frozen=True, slots=True)
class TermsWithNotices(PartnerTerms):
    """The terms of an agreement, whose decks have the valid rate notices applied."""

    notices: Sequence[SentNotice] = field(default=(), compare=False)
    """Of both carriers, including the void ones."""


def notices_of(terms: PartnerTerms) -> Sequence[SentNotice]:
    """Return the rate notices of an agreement; none if its terms are missing."""
    return terms.notices if isinstance(terms, TermsWithNotices) else ()


def with_rate_notices(terms: PartnerTerms, own: str, mail: Correspondence) -> TermsWithNotices:
    """Return the terms of an agreement with the valid rate notices of both carriers applied."""
    decks = terms.decks
    notices = list[SentNotice]()
    for tariff in sorted({Tariff(terms.partner, INCOMING), Tariff(terms.partner, OUTGOING), *decks}):
        history = _apply_all(own, tariff, terms, mail)
        notices += history
        if history and tariff in decks:
            decks[tariff] = decks[tariff]._replace(rows=history[-1].applied.rows)
    # A call that began on the day before may have been answered after the notice.
    changes = [
        TermsChange(sent.id, sent.sent_ms // DAY_MS - 1, None, sent.height, is_rate=True)
        for sent in notices
        if not sent.applied.problem
    ]
    changed = replace(terms.with_decks(decks), changes=[*terms.changes, *changes])
    values = {each.name: getattr(changed, each.name) for each in fields(PartnerTerms)}
    return TermsWithNotices(**values, notices=tuple(notices))


def notice_days_of(terms: PartnerTerms) -> int | None:
    """Return the agreed notice period for increases; None if the agreement does not allow rate notices."""
    return None if terms.billing is None else terms.billing.notice_days


def _apply_all(own: str, tariff: Tariff, terms: PartnerTerms, mail: Correspondence) -> list[SentNotice]:
    sender = own if tariff.direction == INCOMING else terms.partner
    deck = terms.decks[tariff].rows if tariff in terms.decks else ()
    key = (own, tariff, terms.agreement)
    history = list[SentNotice]()
    known = _histories.get(key, [])
    for tx_id, message in mail.others.items():
        notice = message.contents.rates
        if message.sender != sender or not isinstance(notice, RateNotice) or notice.agreement != terms.agreement:
            continue
        if product_of(notice) != tariff.product:
            continue
        if len(history) < len(known) and known[len(history)].id == tx_id.hex():
            history.append(known[len(history)])
        else:
            known = []
            rates = _rates_of(notice, message, mail)
            if rates is None or not message.time_ms:
                applied = AppliedNotice(deck, deck, [], "the notice is incomplete")
            else:
                applied = apply_notice(deck, notice, rates, sent_ms=message.time_ms, notice_days=notice_days_of(terms))
            history.append(
                SentNotice(
                    id=tx_id.hex(),
                    sender=sender,
                    height=message.height,
                    sent_ms=message.time_ms,
                    notice=notice,
                    before=deck,
                    applied=applied,
                )
            )
        deck = history[-1].applied.rows
    if deck:
        _histories[key] = history
    return history


def _rates_of(notice: RateNotice, message: ReceivedMessage, mail: Correspondence) -> list[PriceRow] | None:
    """Return the rates of a notice; None unless all were on the chain before it, so that the notice period is real."""
    rates = list[PriceRow]()
    for tx_id in dict.fromkeys(notice.parts):
        part = mail.others.get(tx_id)
        if part is None or part.sender != message.sender or part.height > message.height:
            return None
        if not isinstance(part.contents.rates, RatePart):
            return None
        rates += [*part.contents.rates.rows, *part.contents.rates.conditional_rows]
    return rates
