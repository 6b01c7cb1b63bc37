"""The true rates of each week, and the decks that announce them.

A rate is a function of its tariff, prefix and week. The decks are derived from that, so the model applies none of them.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal
from hashlib import blake2b
from typing import Final, NamedTuple

from harness.reference_carrier.numbering import us_codes, world_codes
from harness.reference_carrier.partners import INCOMING, US_PRODUCT, Partner, Shape, Trunk

JURISDICTIONS: Final = ("interstate", "intrastate", "indeterminate")
_INCREMENTS: Final = ((1, 1), (1, 1), (60, 60), (30, 6))
_COUNTRY_CODE_DIGITS_MAX: Final = 3
_PER_EURO: Final = {"EUR": 1, "USD": Decimal("1.1"), "JPY": 160}


class Rate(NamedTuple):
    """The price of a minute, and the first and further increments in seconds."""

    per_minute: Decimal
    first_s: int
    further_s: int


class Deck(NamedTuple):
    """A file that a partner sends or is sent."""

    first_day: date
    is_full: bool
    text: str


@dataclass(frozen=True)
class Tariff:
    """The rates of one trunk."""

    shape: Shape
    partner: Partner
    trunk: Trunk

    @property
    def codes(self) -> dict[str, str]:
        """All prefixes that it ever has. Smaller partners have smaller decks."""
        if self.trunk.product == US_PRODUCT:
            return us_codes(self.shape.us_rows)
        return world_codes(self.shape.prefixes // min(10, (self.partner.rank + 1) // 2))

    def week_of(self, day: date) -> int:
        """Return which week's rates apply on a day. Rates that two carriers have signed stay as they are."""
        # East of UTC, it may already be tomorrow, for which there is no deck yet.
        return 0 if self.partner.runs_ledgerd else (min(day, self.shape.today) - self.shape.first_day).days // 7

    def has_code(self, prefix: str, week: int) -> bool:
        """Return whether a prefix has a rate. Each full A-Z deck leaves out other long prefixes."""
        if prefix not in self.codes:
            return False
        is_optional = len(prefix) > _COUNTRY_CODE_DIGITS_MAX and self.trunk.product != US_PRODUCT
        last_full = max(filter(self._is_full, range(week + 1)))
        return not is_optional or _draw(20, self.shape.seed, self.trunk.name, prefix, last_full) > 0

    def rate(self, prefix: str, week: int, jurisdiction: str = "") -> Rate:
        """Return the rate of a prefix. Customers pay more than suppliers charge, and premium routes cost more."""
        last_change = next((earlier for earlier in range(week, 0, -1) if self._changes(prefix, earlier)), 0)
        market = Decimal(50 + _draw(2_000, self.shape.seed, prefix[:2], jurisdiction)) / 10_000
        percent = 90 + _draw(20, self.shape.seed, self.trunk.name, prefix, last_change, "rate")
        percent += 20 * (self.trunk.direction == INCOMING) + 30 * (self.trunk.product == "premium")
        per_minute = market * percent / 100 * _PER_EURO[self.partner.currency]
        increments = (6, 6) if jurisdiction else _INCREMENTS[_draw(len(_INCREMENTS), self.trunk.name, prefix[:2])]
        return Rate(per_minute.quantize(Decimal("0.00001")), *increments)

    def decks(self) -> Iterator[Deck]:
        """Yield the first deck, and then each week's: a full one every fourth week, and otherwise the changes."""
        jurisdictions = JURISDICTIONS if self.trunk.product == US_PRODUCT else ("",)
        for week in range(self.week_of(self.shape.today) + 1):
            lines = [f"prefix,destination,{','.join(jurisdictions) or 'rate'},increment,currency"]
            for prefix, name in self.codes.items():
                if (self._is_full(week) or self._changes(prefix, week)) and self.has_code(prefix, week):
                    rates = [self.rate(prefix, week, jurisdiction) for jurisdiction in jurisdictions]
                    prices = ",".join(str(rate.per_minute) for rate in rates)
                    lines.append(
                        f"{prefix},{name},{prices},{rates[0].first_s}/{rates[0].further_s},{self.partner.currency}"
                    )
            yield Deck(self.shape.first_day + timedelta(7 * week), self._is_full(week), "\n".join(lines) + "\n")

    def _is_full(self, week: int) -> bool:
        return week == 0 or week % 4 == self.partner.rank % 4

    def _changes(self, prefix: str, week: int) -> bool:
        return _draw(10, self.shape.seed, self.trunk.name, prefix, week, "change") == 0


def _draw(limit: int, *subject: object) -> int:
    """Return a number below a limit, which is always the same for a subject."""
    return int.from_bytes(blake2b(repr(subject).encode(), digest_size=4).digest()) % limit
