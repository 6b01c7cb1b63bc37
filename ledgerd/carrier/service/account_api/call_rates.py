"""Finds the rate that priced one call."""

from collections.abc import Mapping
from functools import partial
from typing import Any, Final

import msgspec

from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.billing.statements.tables.used_rates import UsedRates
from ledgerd.carrier.billing.sums.account_calls import OwnCall
from ledgerd.carrier.billing.terms.call_prices import account_rates
from ledgerd.rating.money import to_call_units

_PRODUCT: Final = """SELECT coalesce(product, '') FROM book.call_row
    WHERE partner = ? AND start_ms = ? AND record_ours = ?"""


class CallRate(msgspec.Struct, frozen=True):
    """A rate; see docs/spec/statement-file.md."""

    prefix: str
    product: str
    condition: str
    from_utc: str
    currency: str
    rate: str
    first_rate: str
    fee: str
    minimum_charge: str
    minimum_s: int
    increment_s: int


class CallRates(msgspec.Struct, frozen=True):
    """The rates that give a call its price; none if it has no price by your record."""

    rates: list[CallRate]


def read_call_rates(log: AccountLog, tables: DatabaseReader, call: Mapping[str, Any]) -> CallRates:
    """Return the rates of a call that ``find_call`` has returned. Raises LedgerError."""
    partner = call["partner"]
    start_ms = round(call["start"].timestamp() * 1000)
    if call["price_ours"] is None or not call["seconds_ours"]:
        return CallRates([])
    # A call is stored with its price, but not with its rate. ``UsedRates`` finds the rates that give that price, as it
    # does for a statement, and takes an ``OwnCall``. The query adds the product.
    priced = [
        OwnCall(
            start_ms=start_ms,
            is_incoming=call["direction"] == "incoming",
            destination=call["destination"] or "",
            seconds=call["seconds_ours"],
            units=to_call_units(call["price_ours"]),
            currency=call["currency"],
            record=call["record_ours"],
            digits=(call["prefix"] or "").lstrip("+0"),
            product=product,
        )
        for (product,) in tables.fetch_rows(_PRODUCT, [partner, start_ms, call["record_ours"]])
    ]
    used = UsedRates(log.member_id, partner, partial(account_rates, log.list_terms(partner)))
    used.identify(priced)
    return CallRates(msgspec.convert(list(used.list_rows()), list[CallRate]))
