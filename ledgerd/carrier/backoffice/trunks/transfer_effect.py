"""Shows what a transferred trunk's recent calls are worth, and whether its new partner has rates for them.

Source: docs/operate/trunks.md.
"""

from collections import Counter
from collections.abc import Collection, Iterable
from typing import Final

import msgspec

from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.backoffice.trunks.samples import RECORDED_CALLS, read_recorded, trial_reader, try_call
from ledgerd.carrier.mediation.routed_calls.quotes import PriceCalls, Quote, QuotedCall
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.cdr.trunks.declarations import TrunkDeclaration, TrunkRule, rules_of_declaration
from ledgerd.rating.money import format_total
from ledgerd.records.partners.call_routes import talk_seconds
from ledgerd.records.vault.vault import Vault

SEARCHED_CALLS: Final = 5_000
"""How many of each vault's latest calls are searched for those of a transfer that is dated in the past."""


class MovingCalls(msgspec.Struct, frozen=True, kw_only=True):
    """The recorded answered calls since the time of a transfer. They move once the trunks are applied to them."""

    calls: int
    former_amounts: dict[str, str]
    amounts: dict[str, str]
    """By currency, at the former and the new partner's rates."""
    is_complete: bool
    """False if only the latest records were searched, so that there may be more."""


class TransferEffect(msgspec.Struct, frozen=True, kw_only=True):
    """The latest answered calls on a trunk, priced with its former and its new partner."""

    calls: int
    former_amounts: dict[str, str]
    """By currency."""
    amounts: dict[str, str]
    """By currency, at the new partner's rates."""
    unpriced: int
    """The calls for which the new partner has no rate."""
    has_rates: bool
    """False if the new partner has no deck for the trunk's direction and product."""
    moving: MovingCalls


def find_transfer_effect(
    router: Router,
    *,
    before: RoutingTable,
    trunks: Collection[TrunkDeclaration],
    vaults: Collection[Vault],
    price_calls: PriceCalls,
    has_rates: bool,
) -> TransferEffect:
    """Price the recent calls of the trunks that a transfer has given to a partner. Blocks; raises StoreError."""
    rules = [(rule, trunk) for trunk in trunks for rule in rules_of_declaration("transferred", trunk)]
    numbers = trial_reader(router)
    former = list[QuotedCall]()
    new = list[QuotedCall]()
    moving_before = list[QuotedCall]()
    moving_after = list[QuotedCall]()
    is_backdated = any(rule.since_ms < now_ms() for rule, _ in rules)
    limit = SEARCHED_CALLS if is_backdated else RECORDED_CALLS
    for call in {call.raw: call for vault in vaults for call in read_recorded(router, vault, limit)}.values():
        tried = try_call(call, before, numbers)
        for match in tried.matched.trunks if talk_seconds(call) else ():
            for rule, trunk in rules:
                if _conditions_of(rule) == _conditions_of(match.rule):
                    quoted = QuotedCall(
                        partner=match.rule.partner,
                        direction=match.side,
                        product=match.rule.product,
                        called=tried.called[match.side].number,
                        caller=tried.caller,
                        answer_ms=call.answer_ms,
                        talk_ms=1000 * talk_seconds(call),
                    )
                    former.append(quoted)
                    new.append(quoted._replace(partner=trunk.partner, answer_ms=max(rule.since_ms, now_ms())))
                    if rule.since_ms <= call.setup_ms < rule.until_ms and match.rule.partner != trunk.partner:
                        moving_before.append(quoted)
                        moving_after.append(quoted._replace(partner=trunk.partner))
    former_quotes, quotes, quotes_before, quotes_after = (
        price_calls(calls) if calls else [] for calls in (former, new, moving_before, moving_after)
    )
    moving = MovingCalls(
        calls=len(moving_after),
        former_amounts=_add_up(quotes_before),
        amounts=_add_up(quotes_after),
        is_complete=not is_backdated or all(len(vault.records_before(None, limit)) < limit for vault in vaults),
    )
    return TransferEffect(
        calls=len(new),
        former_amounts=_add_up(former_quotes),
        amounts=_add_up(quotes),
        unpriced=sum(quote is None for quote in quotes),
        has_rates=has_rates,
        moving=moving,
    )


def _conditions_of(rule: TrunkRule) -> tuple[object, ...]:
    return rule.network, rule.port, rule.tech_prefix, rule.fields


def _add_up(quotes: Iterable[Quote | None]) -> dict[str, str]:
    units = Counter[str]()
    for quote in filter(None, quotes):
        units[quote.currency] += quote.units
    return {currency: format_total(total) for currency, total in units.items()}
