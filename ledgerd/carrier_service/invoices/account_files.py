"""Writes our calls to a supplier, and its rates over time, as the files that the checks of files read."""

from __future__ import annotations

import csv
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from pathlib import Path
from typing import Final

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS
from ledgerd.file_checks.calls.products import PRODUCT_COLUMN, product_prefix
from ledgerd.rating.decks.rate_table import RateTable
from ledgerd.rating.periods import parse_period_days
from ledgerd.rating.schedule.met_conditions import NUMBER_DIGITS
from ledgerd.rating.schedule.rate_export import write_rate_table
from ledgerd.rating.schedule.rates import Tariff, Upload
from ledgerd.rating.schedule.tariff_rates import TariffRates
from ledgerd.settlement.calls.call_database import DatabaseReader
from ledgerd.settlement.calls.call_prices import account_rates
from ledgerd.settlement.calls.live_matching import OUTGOING
from ledgerd.settlement.calls.partner_terms import PartnerTerms
from ledgerd.vault.vault import Vault

CALLS_MAX: Final = 2_000_000
"""With more calls than this in an account, the user has to name the period."""
MARGIN_DAYS: Final = 2
"""Calls this close to a period are included, because the file's time zone is not known yet."""
_CACHED_TRANSACTIONS: Final = 1_024
_EPOCH: Final = datetime.fromtimestamp(0, UTC)


class AccountCalls:
    """Our calls to a supplier in a period, or all of them.

    Attributes:
        span_ms: when the first and the last one were set up.
        products: those of the calls; an empty name is the default product.
    """

    def __init__(self, tables: DatabaseReader, partner: str, period: str) -> None:
        """Raises ConfigError if there are no calls, or too many."""
        self._tables, self._values = tables, {"partner": partner}
        self._calls = f"""FROM book.call_row WHERE partner = $partner AND direction = '{OUTGOING}'
            AND outcome <> 'duplicate' AND record_ours IS NOT NULL"""
        if period:
            ends = [parse_period_days(end) for end in period.split("..", 1)]
            low, high = ends[0][0] - MARGIN_DAYS, ends[-1][1] + 1 + MARGIN_DAYS
            self._calls += f" AND start_ms BETWEEN {low * DAY_MS} AND {high * DAY_MS}"
        query = f"SELECT count(*), min(start_ms), max(start_ms), list(DISTINCT coalesce(product, '')) {self._calls}"
        count, first_ms, last_ms, products = tables.fetch_rows(query, self._values)[0]
        if not count:
            hint = "Check the partner's trunks, or retry when your calls have been recorded"
            raise ConfigError(f"the account has no calls to {partner}{' in this period' * bool(period)}", hint=hint)
        if count > CALLS_MAX and not period:
            raise ConfigError("the account has too many calls to search", Setting("period"), hint="Enter the period")
        self.span_ms: tuple[int, int] = first_ms, last_ms
        self.products: list[str] = sorted(products)

    def write(self, path: Path, vault: Vault, record_keys: Callable[[str], Sequence[bytes]]) -> int:
        """Write the calls; return how many have only a prefix. record_keys: by transaction; none if archived."""
        query = f"""SELECT record_ours, calls.start_ms, answer_ms, seconds_ours, price_ours > 0, prefix, product
            FROM (SELECT * {self._calls}) calls LEFT JOIN (SELECT place, max(answer_ms) AS answer_ms FROM book.seen
                WHERE partner = $partner AND is_ours GROUP BY place) ON place = record_ours
            ORDER BY height_ours, record_ours"""  # noqa: S608 - constants and integers only
        keys_of, unknown = lru_cache(_CACHED_TRANSACTIONS)(record_keys), 0
        with path.open("w", encoding="utf-8", newline="") as file:
            writer = csv.writer(file)
            names = [
                "start",
                "answer",
                "billsec",
                "called",
                "caller",
                *([PRODUCT_COLUMN] if len(self.products) > 1 else []),
            ]
            writer.writerow(names)
            for rows in self._tables.fetch_batches(query, self._values):
                for place, start_ms, answer_ms, seconds, has_price, prefix, product in rows:
                    tx_id, index = place.split("/")
                    view = vault.private_view(keys[int(index)]) if (keys := keys_of(tx_id)) else None
                    called, caller = (
                        view.fields[name].value.decode(errors="replace") if view and name in view.fields else ""
                        for name in ("callee", "caller")
                    )
                    if not called:
                        # The call was made, so it must keep its price.
                        called, unknown = prefix and f"+{prefix.ljust(NUMBER_DIGITS, '0')}", unknown + 1
                    answer = _format_time(answer_ms or start_ms) if seconds or has_price else ""
                    writer.writerow(
                        (_format_time(start_ms), answer, seconds or 0, called, caller, product)[: len(names)]
                    )
        return unknown


def _format_time(time_ms: int) -> str:
    return (_EPOCH + timedelta(milliseconds=time_ms)).isoformat(timespec="milliseconds")


def write_rates(
    table: RateTable, agreements: Sequence[PartnerTerms], span_ms: tuple[int, int], products: Sequence[str] = ("",)
) -> None:
    """Write the supplier's rates for the products of some calls. Raises LedgerError."""
    leads = {product: product_prefix(product, "") if len(products) > 1 else "" for product in products}
    write_rate_table(table, {lead: _supplier_rates(agreements, product) for product, lead in leads.items()}, span_ms)


def uploads_in_force(
    agreements: Sequence[PartnerTerms], span_ms: tuple[int, int], products: Sequence[str]
) -> list[Upload]:
    """Return the supplier's decks that price calls in a span of time."""
    in_force: list[Upload] = []
    for product in products:
        for upload in _supplier_rates(agreements, product).uploads_between(*span_ms):
            if not any(_supersedes(later, upload) for later in in_force):
                in_force.append(upload)
    return in_force


def _supersedes(later: Upload, earlier: Upload) -> bool:
    has_same_start = (later.tariff, later.from_ms) == (earlier.tariff, earlier.from_ms)
    is_same_deck = (later.file, later.rates) == (earlier.file, earlier.rates)
    return has_same_start and (later.mode == "replace" or is_same_deck)


def _supplier_rates(agreements: Sequence[PartnerTerms], product: str) -> TariffRates:
    return account_rates(agreements, Tariff(agreements[-1].partner, OUTGOING, product))
