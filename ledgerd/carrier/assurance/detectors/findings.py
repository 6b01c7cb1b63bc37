"""What the detectors read, and what they report."""

from collections.abc import Callable, Hashable, Sequence
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, Final, NamedTuple, Protocol

import msgspec

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.carrier.assurance.detectors.history import Period
from ledgerd.rating.currencies import iso_places
from ledgerd.rating.money import format_total, to_call_units

CURRENT_MS: Final = 6 * HOUR_MS
"""An incident whose calls ended earlier is over. If they arrive late, ``late_calls`` has them checked."""
CALL_MS_MAX: Final = 12 * HOUR_MS
"""How long before a window its calls may have started. The table is ordered by start, so this bounds each scan."""
RECENT_MS: Final = DAY_MS + CALL_MS_MAX
"""How far back a check reads."""
END: Final = "(start_ms + span_ms)"
AMOUNT: Final = "coalesce(revenue, cost, 0)"
CURRENCY: Final = "(CASE WHEN revenue IS NOT NULL THEN revenue_currency WHEN cost IS NOT NULL THEN cost_currency END)"
"""A call without a selling price, such as one from the carrier's own network, counts at its cost."""
_CURRENCIES_BY_MAGNITUDE: Final = {
    5: "AED BRL CNY DKK HKD ILS MYR PEN PLN QAR RON SAR",
    15: "CZK GHS MAD MXN NOK SEK ZAR",
    50: "EGP PHP THB TRY TWD UAH",
    150: "BDT DZD INR ISK JPY KES NPR RSD RUB",
    500: "HUF KZT LKR PKR XAF XOF",
    1_500: "ARS CLP IQD KRW NGN",
    4_000: "COP TZS UGX",
    20_000: "IDR UZS VND",
}
_ROUGHLY_PER_EURO: Final = {name: size for size, names in _CURRENCIES_BY_MAGNITUDE.items() for name in names.split()}
"""Scales thresholds if the carrier has entered no exchange rate. No reported amount depends on it."""


class Money(msgspec.Struct, frozen=True):
    """An amount in ten-thousandths. Without a currency, it is unknown."""

    units: int = 0
    currency: str = ""

    @property
    def amount(self) -> str:
        """The rounded amount as text; empty if it is unknown."""
        return format_total(self.units, iso_places(self.currency)) if self.currency else ""

    def __str__(self) -> str:
        return f"{Decimal(self.amount):,} {self.currency}" if self.currency else "an unknown amount"


class AlarmFinding(msgspec.Struct, frozen=True, kw_only=True):
    """Something that is wrong now. A detector reports it at every check for as long as it lasts."""

    kind: str
    partner: str
    subject: str = ""
    """The destination or trunk; empty for all of the partner's calls."""
    title: str
    text: str
    stake: Money
    since_ms: int
    filters: dict[str, str]
    """Select its calls on the Traffic page."""
    incident: str = ""
    """Separates findings of one kind and partner that must not share an alarm."""
    signs: tuple[str, ...] = ()
    """What points to fraud. Without signs, the text must not claim any."""
    as_of_ms: int = 0
    """For calls that arrived late, the earlier instant that was checked."""
    known_from_ms: int = 0
    """If set, the finding is no news once an alarm about its subject has lasted until this instant."""


class CallSource(Protocol):
    """Provides the table ``call``, which has the ``CALL_COLUMNS`` of attempts, and the sums of history."""

    def count_legs(self, period: Period) -> tuple[int, int]:
        """Return the number of legs that began in a period, and of those with a price."""

    def read_version(self, period: Period) -> Hashable:
        """Return a value that changes with the legs of a period. This is much faster than counting them."""

    def history_sql(self, table: str, period: Period, condition: str = "true") -> str:
        """Return a subquery with the rows of one of ``HISTORY_SUMS``, yet to be added up.

        condition: may leave out attempts of the last day.
        """

    def load(self, from_ms: int, now_ms: int) -> None:
        """Make the table have at least the attempts from some time until now."""

    def fetch_rows(self, query: str, values: Sequence[Any] = ()) -> Sequence[Any]:
        """Return the result of a query."""


class Calls(NamedTuple):
    """The table ``call`` at one instant."""

    source: CallSource
    exchange_factor: Callable[[str, str, int], float | None]
    """Takes the source currency, the target currency and a day."""
    now_ms: int
    is_late: bool = False
    """Whether ``now_ms`` has passed, and is checked because its calls have only just arrived."""

    def query(self, sql: str, *parameters: object) -> Sequence[Any]:
        """Return the rows of a query."""
        return self.source.fetch_rows(sql, parameters)

    def load_recent(self) -> None:
        """Prepare the queries for calls since the midnight before ``RECENT_MS``, which the sums keep anyway."""
        self.source.load((self.now_ms - RECENT_MS) // DAY_MS * DAY_MS, self.now_ms)

    def describe_window(self, window_ms: int) -> str:
        """Return, for example, ``the last 6 hours``."""
        hours = window_ms // HOUR_MS
        length = f"{hours} hours" if hours > 1 else "hour" if hours else "half hour"
        if self.is_late:
            return f"the {length} before {datetime.fromtimestamp(self.now_ms / 1000, UTC):%Y-%m-%d %H:%M} UTC"
        return f"the last {length}"

    def shortest_window_sql(self, windows_ms: Sequence[int]) -> str:
        """Return the SQL for the index of the first of some growing windows in which a call ended."""
        tests = (f"WHEN {END} >= {self.now_ms - window_ms} THEN {index}" for index, window_ms in enumerate(windows_ms))
        return f"CASE {' '.join(tests)} END"

    def ended_within(self, window_ms: int) -> str:
        """Return the SQL condition for the calls that ended in the last ``window_ms``."""
        from_ms = self.now_ms - window_ms
        now_ms = self.now_ms
        return f"start_ms BETWEEN {from_ms - CALL_MS_MAX} AND {now_ms} AND {END} BETWEEN {from_ms} AND {now_ms}"

    def factor(self, source: str, target: str) -> float | None:
        """Return today's exchange rate; None if there is none."""
        return 1.0 if source == target else self.exchange_factor(source, target, self.now_ms // DAY_MS)

    def euro(self, currency: str) -> float:
        """Return about one euro in ten-thousandths of a currency, for thresholds and ranking."""
        return to_call_units(1) * (self.factor("EUR", currency) or _ROUGHLY_PER_EURO.get(currency, 1))


class Amounts(dict[str, float]):
    """Ten-thousandths by currency."""

    def add(self, currency: str | None, units: float) -> None:
        """Add an amount, unless its calls have no price."""
        if currency:
            self[currency] = self.get(currency, 0) + units

    def scaled(self, factor: float) -> Amounts:
        """Return each amount multiplied by a factor."""
        return Amounts({currency: units * factor for currency, units in self.items()})

    def total(self, calls: Calls) -> Money:
        """Return the sum in the main currency, without amounts that lack an exchange rate. Texts name them all."""
        currency = max(self, key=lambda name: self[name] / calls.euro(name), default="")
        converted = (units * (calls.factor(name, currency) or 0) for name, units in self.items())
        return Money(round(sum(converted)), currency)

    def __str__(self) -> str:
        return " and ".join(str(Money(round(self[name]), name)) for name in sorted(self)) or str(Money())


def describe_customer(customer: str) -> str:
    """Return a customer's name. Calls without a customer come from the carrier's own network."""
    return customer or "your own network"
