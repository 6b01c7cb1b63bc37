"""Recomputes a statement's prices and the amounts due. It shares no code with the rating that it checks.

Source: docs/spec/statement-file.md, "Amounts".
"""

import re
from collections.abc import Mapping
from decimal import ROUND_HALF_UP, Decimal
from functools import lru_cache
from typing import Final

from ledger.errors import InvalidProof
from ledgerd.audit.statements.files import STATEMENT_FILE, ClosedStatement, Row, format_utc
from ledgerd.audit.statements.records import ProvenCall

PRICE_PLACES: Final = 4
_RATE_PLACES: Final = 8
_MINUTE_S: Final = 60
_NUMBER: Final = re.compile(r"(-?[0-9]{1,18})(?:\.([0-9]+))?")

Charges = Mapping[tuple[str, str], Decimal]
"""Sums of prices, by the party that charges and the currency."""


# Each call parses the nine numbers of its rate, and most rates have the same increments and fees.
@lru_cache(maxsize=4_096)
def parse_units(text: str, places: int = 0) -> int:
    """Return a plain decimal number times 10^places. Raises ValueError, also if it has more decimals."""
    match = _NUMBER.fullmatch(text)
    if match is None or len(decimals := match[2] or "") > places:
        raise ValueError(f"invalid number {text!r}")
    return int(match[1] + decimals.ljust(places, "0"))


def compute_price(rate: Row, seconds: int) -> Decimal:
    """Return the price of an answered call by a row of the rates. Raises ValueError."""
    per_minute, first_per_minute, fee, minimum_charge = (
        parse_units(rate[name], _RATE_PLACES) for name in ("rate", "first_rate", "fee", "minimum_charge")
    )
    minimum_s, increment_s, grace_s, included_s, decimals = (
        parse_units(rate[name]) for name in ("minimum_s", "increment_s", "grace_s", "included_s", "decimals")
    )
    if increment_s < 1 or not 0 <= decimals <= PRICE_PLACES:
        raise ValueError("invalid increment or rounding")
    if seconds < grace_s:
        return Decimal(0)
    remaining_s = max(seconds - included_s - minimum_s, 0)
    billed_remaining_s = (remaining_s + increment_s - 1) // increment_s * increment_s
    is_included = included_s > 0 and seconds <= included_s
    # These amounts are 60 times too large, so that there is only one division.
    usage = 0 if is_included else first_per_minute * minimum_s + per_minute * billed_remaining_s
    charge = max(usage + fee * _MINUTE_S, minimum_charge * _MINUTE_S)
    divisor = _MINUTE_S * 10 ** (_RATE_PLACES - decimals)
    bias = divisor - 1 if rate["rounding"] == "up" else divisor // 2
    return Decimal((charge + bias) // divisor).scaleb(-decimals)


def check_price(row: Row, call: ProvenCall, rate: Row, where: str) -> None:
    """Raise InvalidProof unless a rate applies to a call and gives its price."""
    is_same_tariff = (rate["charged_by"], rate["currency"]) == (row["charged_by"], row["currency"])
    is_same_destination = rate["destination"] in {"", row["destination"]}
    has_begun = rate["from_utc"] <= format_utc(call.answer_ms)
    has_expired = "" < rate["until_utc"] <= row["start_utc"]
    if not (is_same_tariff and is_same_destination and has_begun) or has_expired:
        raise InvalidProof("the rate does not apply to the call", where)
    price = compute_price(rate, parse_units(row["seconds"]))
    if price != Decimal(row["price"]):
        raise InvalidProof("the price does not match the rate", where, expected=f"{price:.4f}", actual=row["price"])


def check_payments(statement: ClosedStatement, charges: Charges) -> None:
    """Raise InvalidProof unless each amount due is the difference of the parties' rounded charges."""
    remaining = dict(charges)
    for payment in statement.payments:
        parse_units(payment.amount, PRICE_PLACES)
        stated = Decimal(payment.amount)
        by_payee, by_payer = (
            remaining.pop((party, payment.currency), Decimal(0)).quantize(stated, ROUND_HALF_UP)
            for party in (payment.to, payment.pays)
        )
        is_between_parties = {payment.pays, payment.to} == {statement.issuer, statement.recipient}
        if not is_between_parties or stated != by_payee - by_payer:
            raise InvalidProof("the amount due does not match the calls", where=STATEMENT_FILE)
    if any(remaining.values()):
        raise InvalidProof("the amount due does not match the calls", where=STATEMENT_FILE)
