"""The reference carrier's partners, with their terms and trunks."""

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from itertools import count
from random import Random
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo

INCOMING: Final = "incoming"
OUTGOING: Final = "outgoing"
US_PRODUCT: Final = "us"
"""Priced by jurisdiction. All other products have A-Z decks."""
REGION: Final = "DE"
"""The carrier's own country, in which nearly any number is a valid national one."""
FORMATS: Final = ("+", "international", "00", "011", "national:DE", "national:GB", "national:US")
_FIRST_NAMES: Final = ("gamma", "delta", "epsilon", "zeta", "eta")
_DIRECTIONS: Final = ((INCOMING,), (OUTGOING,), (INCOMING, OUTGOING), (INCOMING,), (INCOMING, OUTGOING))
_CURRENCIES: Final = ("EUR", "EUR", "USD", "JPY", "EUR", "USD")
_CYCLES: Final = ("week", "half-month", "month")
_ZONES: Final = ("Europe/Berlin", "UTC", "America/New_York", "Asia/Tokyo", "Asia/Kolkata", "Pacific/Auckland", "UTC")


@dataclass(frozen=True, kw_only=True)
class Shape:
    """How large the carrier is. The defaults are its full size."""

    today: date
    seed: int = 1
    partners: int = 200
    with_ledgerd: int = 3
    """How many of them run ledgerd; at most one in five."""
    days: int = 92
    """The days of traffic, up to the day before yesterday, which has ended in every time zone."""
    prefixes: int = 50_000
    """Of the largest A-Z deck."""
    us_rows: int = 200_000

    @property
    def first_day(self) -> date:
        """The first day of all accounts. In every time zone, it begins before the traffic does."""
        return self.today - timedelta(self.days + 2)


class Trunk(NamedTuple):
    """One direction and product of a partner."""

    name: str
    direction: str
    product: str
    address: str
    port: int
    """0 unless the port tells it from another trunk."""
    tech_prefix: str
    number_format: str
    is_format_declared: bool


@dataclass(frozen=True, kw_only=True, eq=False)
class Partner:
    """A customer, a supplier, or both."""

    name: str
    rank: int
    """From 1. Its share of the traffic is inversely proportional to this."""
    currency: str
    cycle: str
    zone: str
    payment_days: int
    runs_ledgerd: bool
    trunks: tuple[Trunk, ...]

    def day_of(self, time_ms: int) -> date:
        """Return the day of an instant in its billing time zone."""
        return datetime.fromtimestamp(time_ms // 1000, ZoneInfo(self.zone)).date()


def make_partners(shape: Shape) -> list[Partner]:
    """Return the partners, the largest first. Any five in a row have every kind of trunk between them."""
    serials, partners = count(Random(shape.seed).randrange(100)), []  # noqa: S311 - test data
    for index in range(shape.partners):
        name = _FIRST_NAMES[index] if index < len(_FIRST_NAMES) else f"partner-{index + 1}"
        runs_ledgerd = index % 5 == 4 and index // 5 < shape.with_ledgerd
        partner = Partner(
            name=name,
            rank=index + 1,
            currency=_CURRENCIES[index % len(_CURRENCIES)],
            cycle=_CYCLES[index % len(_CYCLES)],
            zone=_ZONES[index % len(_ZONES)],
            payment_days=30 if index % 2 else 7,
            runs_ledgerd=runs_ledgerd,
            trunks=tuple(_make_trunks(name, index, serials)),
        )
        partners.append(partner)
    return partners


def _make_trunks(partner: str, index: int, serials: Iterator[int]) -> Iterator[Trunk]:
    kind = index % len(_DIRECTIONS)
    products = ["", *["premium"] * (kind < 3), *[US_PRODUCT] * (index < 2)]
    # The fourth of five partners sends its calls from the address of the first, as from a hosted switch.
    host = index - kind if kind == 3 else index
    for direction in _DIRECTIONS[kind]:
        for product in products:
            serial, is_by_port = next(serials), kind == 2 and bool(product)
            has_prefix = kind in {1, 3} or (bool(product) and not is_by_port)
            number_format = FORMATS[serial % len(FORMATS)]
            yield Trunk(
                name="-".join(filter(None, [partner, product, direction])),
                direction=direction,
                product=product,
                address=f"198.18.{host}.1",
                port=5062 if is_by_port else 0,
                tech_prefix=f"{9100 + serial}{'#' * (serial % 4 == 0)}" if has_prefix else "",
                number_format=number_format,
                is_format_declared=number_format != "+"
                and (has_prefix or direction == OUTGOING or ":" in number_format),
            )
