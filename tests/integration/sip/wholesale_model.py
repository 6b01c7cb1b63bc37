"""A wholesale carrier's partners and calls, and the accounts that they must give. Uses nothing of ledgerd."""

from collections import defaultdict
from dataclasses import dataclass
from decimal import Decimal
from itertools import product
from typing import NamedTuple

SILENT = 0
"""Stands for a gateway that never responds."""
CENTS = {"4930": 1, "49171": 7, "336": 10, "1212": 2, "44": 3}
"""The base rate per minute of each prefix."""
NUMBERS = ("4930901820", "491712345678", "33612345678", "12125550142", "442079460100")


class Trunk(NamedTuple):
    partner: str
    address: str
    tech_prefix: str
    number_format: str
    rate_factor: int
    product: str = ""
    has_plus: bool = False

    def dial(self, number: str) -> str:
        """Return an international number as it is written on this trunk."""
        if self.number_format == "national:DE":
            return self.tech_prefix + ("0" + number[2:] if number.startswith("49") else "00" + number)
        exit_code = "+" * self.has_plus if self.number_format == "international" else self.number_format
        return self.tech_prefix + exit_code + number

    def rate(self, number: str) -> Decimal:
        (cents,) = (cents for prefix, cents in CENTS.items() if number.startswith(prefix))
        return Decimal(cents * self.rate_factor) / 100

    def deck(self) -> str:
        rows = (f"{prefix},Zone {prefix},{self.rate(prefix):.4f},60/60,EUR\n" for prefix in CENTS)
        return "prefix,destination,rate,increment,currency\n" + "".join(rows)


CUSTOMERS = (
    Trunk("ash", "127.0.0.11", "", "international", 5, has_plus=True),
    Trunk("birch", "127.0.0.12", "7701", "international", 6),
    Trunk("cedar", "127.0.0.12", "7702", "00", 7),
    Trunk("elm", "127.0.0.14", "", "011", 8),
    Trunk("fir", "127.0.0.15", "", "national:DE", 9),
)
WITHOUT_ACK, WITH_REINVITE = "elm", "cedar"
GATEWAYS = (
    Trunk("north", "127.0.0.21", "9901", "international", 1),
    Trunk("north", "127.0.0.21", "9902", "international", 3, product="premium"),
    Trunk("south", "127.0.0.22", "55", "00", 2),
)
"""In the order in which they are tried."""


class Call(NamedTuple):
    customer: Trunk
    number: str
    responses: tuple[int, ...]
    """Of each gateway that is tried."""


_ANSWERED = ((200,), (503, 200), (503, 500, 200))
_OTHERS = ((486,), (503, 486), (503, 503, 500), (SILENT, 200), (503, SILENT, 200))
_PLANS = [*product(NUMBERS, _ANSWERED), *zip(NUMBERS, _OTHERS, strict=True)]
CALLS = {
    f"+44207946{index:04}": Call(customer, *plan) for index, (customer, plan) in enumerate(product(CUSTOMERS, _PLANS))
}
"""The calls by their callers' numbers. Each lasts less than a minute, and is billed as one."""


@dataclass
class Account:
    attempts: int = 0
    answered: int = 0
    amount: Decimal = Decimal(0)


def expected_accounts() -> dict[str, Account]:
    accounts: dict[str, Account] = defaultdict(Account)
    for call in CALLS.values():
        for trunk, response in [(call.customer, call.responses[-1]), *zip(GATEWAYS, call.responses, strict=False)]:
            account = accounts[trunk.partner]
            account.attempts += 1
            if response == 200:
                account.answered += 1
                account.amount += trunk.rate(call.number)
    return dict(accounts)
