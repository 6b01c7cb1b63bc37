"""Prices calls by the rate decks of agreements, and presents the rates of any account in one form.

Source: docs/settle/rate-decks.md.
"""

from bisect import bisect_left
from collections.abc import Collection, Iterator, Sequence

from msgspec.structs import replace

from ledgerd.carrier.billing.formats.price_lists import PriceConditions, PriceRow, conditions_from_terms, rate_of
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.decks.price_conditions import PriceListConditions
from ledgerd.rating.decks.rate_table import RateTerms
from ledgerd.rating.rate_layers import FOREVER_MS
from ledgerd.rating.schedule.pricer import Pricer
from ledgerd.rating.schedule.rates import Rate, Tariff, Upload
from ledgerd.rating.schedule.tariff_rates import TariffRates


class CallPricer(Pricer):
    """The prices of one deck of an agreement."""

    def __init__(self, rows: Sequence[PriceRow], conditions: PriceConditions | None, rounding: CallRounding) -> None:
        self._rows = sorted(rows, key=lambda row: row.prefix)
        self.prefixes = [row.prefix for row in self._rows]
        self.conditions = (
            PriceListConditions((), "", "UTC", ()) if conditions is None else conditions_from_terms(conditions, rows)
        )
        super().__init__(self.rates_of, set(map(len, self.prefixes)), {0: RateTerms("", rounding, self.conditions)})

    def rates_of(self, prefix: str) -> list[Rate]:
        """Return the rates of exactly this prefix."""
        position = bisect_left(self.prefixes, prefix)
        rates = []
        while position < len(self.prefixes) and self.prefixes[position] == prefix:
            rates.append(rate_of(self._rows[position]))
            position += 1
        return rates


class AgreedRates(TariffRates):
    """The rates of one tariff in the agreements with a partner. Each agreement, with its notices, is one upload."""

    def __init__(self, agreements: Sequence[PartnerTerms], tariff: Tariff) -> None:
        """agreements: the latest last. It replaces the others from its start on."""
        self._decks: dict[int, tuple[CallPricer, int]] = {}
        uploads = []
        end_ms = FOREVER_MS
        for terms in reversed(agreements):
            deck = terms.decks.get(tariff)
            if deck is not None and terms.start_ms < end_ms:
                pricer = CallPricer(deck.rows, deck.conditions, terms.rounding)
                self._decks[terms.agreement] = pricer, end_ms
                upload = Upload(
                    number=terms.agreement,
                    tariff=tariff,
                    mode="replace",
                    from_ms=terms.start_ms,
                    terms=RateTerms(terms.currency_of(tariff.direction), terms.rounding, pricer.conditions),
                    lengths=tuple(set(map(len, pricer.prefixes))),
                    rates=len(deck.rows),
                    file=f"agreement {terms.agreement}",
                )
                uploads.append(upload)
            end_ms = min(end_ms, terms.start_ms)
        super().__init__(uploads)

    def read(self, prefixes: Collection[str], from_ms: int = 0, until_ms: int = FOREVER_MS) -> dict[str, list[Rate]]:
        """Return the rates of exactly these prefixes, with their validity cut to the time between two instants."""
        rates: dict[str, list[Rate]] = {}
        for number, upload in self.uploads.items():
            deck, replaced_ms = self._decks[number]
            for rate in (rate for prefix in set(prefixes) for rate in deck.rates_of(prefix)):
                start_ms = max(rate.from_ms, upload.from_ms, from_ms)
                end_ms = min(rate.until_ms, replaced_ms, until_ms)
                if start_ms < end_ms:
                    in_force = replace(rate, from_ms=start_ms, until_ms=end_ms, upload=number)
                    rates.setdefault(rate.prefix, []).append(in_force)
        return rates

    def prefixes(self) -> Iterator[str]:
        """Yield, in order, every prefix that may have a rate at some time."""
        return iter(sorted({prefix for deck, _ in self._decks.values() for prefix in deck.prefixes}))

    def line_of(self, rate: Rate) -> None:  # noqa: ARG002
        """Return None: an agreement does not record the file that a deck was read from."""
        return


def account_tariffs(agreements: Sequence[PartnerTerms]) -> list[Tariff]:
    """Return the tariffs for which an account has, or had, rates."""
    if agreements and agreements[-1].schedule is not None:
        return agreements[-1].schedule.tariffs()
    return sorted({tariff for terms in agreements for tariff in terms.decks})


def account_rates(agreements: Sequence[PartnerTerms], tariff: Tariff) -> TariffRates:
    """Return an account's rates for a tariff. agreements: the latest last."""
    if agreements and agreements[-1].schedule is not None:
        return agreements[-1].schedule.rates(tariff)
    return AgreedRates(agreements, tariff)
