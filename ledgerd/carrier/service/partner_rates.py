"""Finds the rates of any partner, and prices hypothetical calls. These functions block, and are thread-safe."""

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import Protocol

from ledger.partner_references import caller_prefix
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.terms.call_prices import account_rates, account_tariffs
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.carrier.mediation.routed_calls.quotes import Quote, QuotedCall
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.rating.decks.deck_choices import BY_LRN
from ledgerd.rating.schedule.met_conditions import PriceError
from ledgerd.rating.schedule.pricer import charge_for
from ledgerd.rating.schedule.rates import Tariff
from ledgerd.rating.schedule.tariff_rates import TariffRates

_Account = list[PartnerTerms]


class ChainHost(Protocol):
    """The part of a carrier's service that has the accounts."""

    chains: dict[str, ChainRunner]


def list_tariffs(service: ChainHost) -> list[Tariff]:
    """Return every partner's tariffs that have rates."""
    partners = {partner for runner in list(service.chains.values()) for partner in runner.partners}
    accounts = (account for partner in partners for account in _accounts_with(service, partner).values())
    return sorted({tariff for account in accounts for tariff in account_tariffs(account)})


def rates_of(service: ChainHost, tariff: Tariff, time_ms: int | None = None) -> TariffRates:
    """Return the rates of a tariff, in the account that takes the partner's calls at a time; by default, now."""
    accounts = _accounts_with(service, tariff.partner)
    start_ms = _start_of_account(accounts, now_ms() if time_ms is None else time_ms)
    return account_rates(accounts.get(start_ms, []), tariff)


def quote_calls(service: ChainHost, calls: Sequence[QuotedCall]) -> list[Quote | None]:
    """Return what each call would cost; None if it would have no price. Raises StoreError."""
    accounts = {partner: _accounts_with(service, partner) for partner in {call.partner for call in calls}}
    groups = defaultdict[tuple[Tariff, int], list[QuotedCall]](list)
    for call in calls:
        tariff = Tariff(call.partner, call.direction, call.product)
        groups[tariff, _start_of_account(accounts[call.partner], call.answer_ms)].append(call)
    quotes: dict[QuotedCall, Quote] = {}
    for (tariff, start_ms), group in groups.items():
        quotes |= _quote(account_rates(accounts[tariff.partner].get(start_ms, []), tariff), group)
    return [quotes.get(call) for call in calls]


def _quote(rates: TariffRates, calls: Sequence[QuotedCall]) -> dict[QuotedCall, Quote]:
    rated = (call.lrn if call.lrn and rates.rate_by(call.answer_ms) == BY_LRN else call.called for call in calls)
    numbers = [number.removeprefix("+") for number in rated]
    times = [call.answer_ms for call in calls]
    pricer = rates.pricer(numbers, min(times), max(times) + 1)
    quotes = {}
    for call, digits in zip(calls, numbers, strict=True):
        with suppress(PriceError):
            dialled = call.called.removeprefix("+")
            if (rate := pricer.find(digits, caller_prefix(call.caller), call.answer_ms, dialled=dialled)) is not None:
                terms = rates.uploads[rate.upload].terms
                if (units := charge_for(rate, call.talk_ms, terms.rounding_at(call.answer_ms))) is not None:
                    quotes[call] = Quote(units, terms.currency, rate.destination)
    return quotes


def _accounts_with(service: ChainHost, partner: str) -> dict[int, _Account]:
    """Return a partner's accounts by their start. It has two if it joined after being added by name."""
    runners = [runner for runner in list(service.chains.values()) if partner in runner.partners]
    accounts = (follower.terms_with(partner) for runner in runners if (follower := runner.settlement.follower))
    return {min(terms.start_ms for terms in account): account for account in accounts if account}


def _start_of_account(accounts: dict[int, _Account], time_ms: int) -> int:
    return max((start_ms for start_ms in accounts if start_ms <= time_ms), default=min(accounts, default=0))
