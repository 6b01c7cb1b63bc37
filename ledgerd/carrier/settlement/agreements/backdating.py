"""Says which signed periods an offer reaches back into, and which of their rates it changes.

Source: docs/settle/partners.md, "Agree with a partner".
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from decimal import Decimal
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.state.agreements import pair_of
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.billing.formats.price_lists import rate_of
from ledgerd.carrier.billing.postings.books import Books
from ledgerd.carrier.settlement.agreements.offered_decks import OfferedDeck
from ledgerd.carrier.settlement.agreements.rates import read_agreements
from ledgerd.carrier.settlement.history.shared_statements import SharedStatements
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from ledgerd.rating.money import RATE_PLACES
from ledgerd.rating.periods import format_period
from ledgerd.rating.schedule.rates import INCOMING, Rate

NAMED_MAX: Final = 10
"""How many periods, and how many rates of each deck, a note names."""


class _Deck(NamedTuple):
    charged_by: str
    product: str


_Prices = dict[str, set[Rate]]
"""By prefix, the rates without their names and dates."""


def describe_backdating(
    settlement: SettlementClient, partner: str, first_day: int, decks: Iterable[OfferedDeck]
) -> list[str]:
    """Return the notes on an offer that begins within or before a signed period. Raises LedgerError."""
    own = settlement.member_id
    mail = settlement.correspondence(partner)
    history = SharedStatements(pair_of(own, partner), mail, settlement.statements_with(partner))
    signed = sorted(each.days for each in Books(0, statements=history.agreed).in_force if each.days[1] >= first_day)
    if not signed:
        return []
    span_ms = max(first_day, signed[0][0]) * DAY_MS, (signed[-1][1] + 1) * DAY_MS
    offered = {_Deck(deck.charged_by, deck.product): deck for deck in decks}
    agreed = _read_agreed_prices(settlement, partner, span_ms)
    changes = list[str]()
    for key in sorted({*offered, *agreed}):
        deck = offered.get(key)
        if deck is None or not deck.missing:
            prices = _collect_prices(() if deck is None else deck.rates, span_ms)
            changes += _describe_changes(key, agreed.get(key, {}), prices)
    periods = _shorten([format_period(days) for days in signed], ", ")
    effect = "Their calls will be priced again, and the next statement will have the difference"
    reach = f"This offer reaches back into periods that both carriers have signed: {periods}. {effect}"
    return [reach, *(changes or ["It changes none of their rates"])]


def _read_agreed_prices(settlement: SettlementClient, partner: str, span_ms: tuple[int, int]) -> dict[_Deck, _Prices]:
    """Return the prices that apply at any time within a span. A later agreement replaces the earlier from its start."""
    agreed = defaultdict[_Deck, _Prices](dict)
    until_ms = span_ms[1]
    for terms in reversed(read_agreements(settlement, partner)):
        from_ms = max(terms.first_day * DAY_MS, span_ms[0])
        for tariff, deck in terms.decks.items() if from_ms < until_ms else ():
            key = _Deck(settlement.member_id if tariff.direction == INCOMING else partner, tariff.product)
            for prefix, rates in _collect_prices(map(rate_of, deck.rows), (from_ms, until_ms)).items():
                agreed[key].setdefault(prefix, set()).update(rates)
        until_ms = min(until_ms, from_ms)
    return agreed


def _collect_prices(rates: Iterable[Rate], span_ms: tuple[int, int]) -> _Prices:
    prices = defaultdict[str, set[Rate]](set)
    for rate in rates:
        if rate.from_ms < span_ms[1] and span_ms[0] < rate.until_ms:
            prices[rate.prefix].add(replace(rate, from_ms=0, until_ms=0, destination=""))
    return prices


def _describe_changes(deck: _Deck, before: Mapping[str, set[Rate]], after: Mapping[str, set[Rate]]) -> Iterator[str]:
    texts = []
    for prefix in sorted(prefix for prefix in {*before, *after} if before.get(prefix) != after.get(prefix)):
        old, new = (_format_rates(side.get(prefix, ())) for side in (before, after))
        texts.append(
            f"+{prefix} from {old} to {new}" if old != new else f"+{prefix} in its increment, fees or conditions"
        )
    if texts:
        product = f" for {deck.product}" if deck.product else ""
        count = format_count(len(texts), "rate")
        yield f"In these periods, it changes {count} of {deck.charged_by}{product}: {_shorten(texts, '; ')}"


def _format_rates(rates: Iterable[Rate]) -> str:
    per_minute = sorted({Decimal(rate.rate or 0).scaleb(-RATE_PLACES).normalize() for rate in rates})
    return " or ".join(f"{rate:f}" for rate in per_minute) or "no rate"


def _shorten(texts: Sequence[str], separator: str) -> str:
    further = len(texts) - NAMED_MAX
    return separator.join([*texts[:NAMED_MAX], *([f"and {further:,} more"] if further > 0 else [])])
