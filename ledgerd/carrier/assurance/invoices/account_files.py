"""Writes our calls to a supplier, and its rates over time, as the files that the checks of files read."""

from collections.abc import Callable, Sequence
from itertools import compress, groupby, repeat
from operator import itemgetter
from pathlib import Path
from typing import Any, Final, NamedTuple

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS, QUARTER_HOUR_MS
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.terms.call_prices import account_rates
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.carrier.service.uploads.job_process import Progress, ShowProgress
from ledgerd.file_checks.calls.products import PRODUCT_COLUMN, product_prefix
from ledgerd.rating.decks.deck_choices import BY_LRN
from ledgerd.rating.decks.rate_table import RateTable
from ledgerd.rating.periods import parse_period_days
from ledgerd.rating.schedule.met_conditions import NUMBER_DIGITS
from ledgerd.rating.schedule.rate_export import write_rate_table
from ledgerd.rating.schedule.rates import OUTGOING, Tariff, Upload
from ledgerd.rating.schedule.tariff_rates import TariffRates
from ledgerd.records.partners.call_routes import decode_routes
from ledgerd.records.vault.call_destinations import read_lrn
from ledgerd.records.vault.vault import RecordPosition, Vault

CALLS_MAX: Final = 2_000_000
"""With more calls than this in an account, the user has to name the period."""
SURPLUS_CALLS_MAX: Final = 30_000
"""With more unneeded calls than this, it is faster to find the days of the supplier's calls first."""
MARGIN_DAYS: Final = 2
"""Calls this close to a period are included, because the file's time zone is not known yet."""
USUAL_DAYS: Final = 31 + 2 * MARGIN_DAYS
_OUR_CALLS: Final = f"""FROM book.call_row WHERE partner = $partner AND direction = '{OUTGOING}'
    AND outcome <> 'duplicate' AND record_ours IS NOT NULL"""

ReadRecordKeys = Callable[[str, Sequence[int]], Sequence[bytes]]
"""Returns the keys of the records at some indexes of a transaction; empty ones if it is archived."""


class CallTimes(NamedTuple):
    """When an account's calls were set up."""

    daily_ends_ms: Sequence[int]
    """The first and the last call of each day, in order."""
    mean_interval_ms: int


class CallTotals(NamedTuple):
    """The number and seconds of our answered calls to a supplier, by quarter of an hour."""

    by_slot: dict[int, tuple[int, int]]

    @classmethod
    def read(cls, tables: DatabaseReader, partner: str) -> CallTotals:
        """Count the calls that an account has."""
        query = f"""SELECT start_ms - start_ms % {QUARTER_HOUR_MS}, count(*), sum(seconds_ours)
            {_OUR_CALLS} AND (seconds_ours > 0 OR price_ours > 0) GROUP BY 1"""
        rows = tables.fetch_rows(query, {"partner": partner})
        return cls({slot_ms: (calls, seconds) for slot_ms, calls, seconds in rows})

    def differs_from(self, other: CallTotals, span_ms: tuple[int, int]) -> bool:
        """Return whether calls were added, changed or removed within a span of whole days."""
        return any(span_ms[0] <= slot_ms < span_ms[1] for slot_ms, _ in self.by_slot.items() ^ other.by_slot.items())


class AccountCalls:
    """Our calls to a supplier in a period, or all of them.

    Attributes:
        count: their number.
        span_ms: when the first and the last one were set up.
        products: those of the calls; an empty name is the default product.
        ported_spans: by product, when the first and the last call to a ported number were set up.
    """

    def __init__(self, tables: DatabaseReader, partner: str, period: str) -> None:
        """Raises ConfigError if there are no calls."""
        self._tables = tables
        self._values = {"partner": partner}
        self._calls = _OUR_CALLS
        if period:
            ends = [parse_period_days(end) for end in period.split("..", 1)]
            low = ends[0][0] - MARGIN_DAYS
            high = ends[-1][1] + 1 + MARGIN_DAYS
            self._calls += f" AND start_ms BETWEEN {low * DAY_MS} AND {high * DAY_MS}"
        query = f"SELECT count(*), min(start_ms), max(start_ms), list(DISTINCT coalesce(product, '')) {self._calls}"
        count, first_ms, last_ms, products = tables.fetch_rows(query, self._values)[0]
        if not count:
            hint = "Check the partner's trunks, or retry when your calls have been recorded"
            raise ConfigError(f"the account has no calls to {partner}{' in this period' * bool(period)}", hint=hint)
        self.count: int = count
        self._has_period = bool(period)
        self.span_ms: tuple[int, int] = first_ms, last_ms
        self.products: list[str] = sorted(products)
        query = f"""SELECT product, min(start_ms), max(start_ms) FROM book.ported WHERE partner = $partner
            AND direction = '{OUTGOING}' AND start_ms BETWEEN {first_ms} AND {last_ms} GROUP BY product"""  # noqa: S608 - constants and integers only
        self.ported_spans = {product: (low, high) for product, low, high in tables.fetch_rows(query, self._values)}

    @property
    def are_worth_narrowing(self) -> bool:
        """Whether many of the calls are likely to be outside the month of a supplier's file."""
        days = (self.span_ms[1] - self.span_ms[0]) // DAY_MS + 1
        return self.count > CALLS_MAX or self.count * (days - USUAL_DAYS) // days > SURPLUS_CALLS_MAX

    def read_times(self) -> CallTimes:
        """Return when the calls were set up."""
        query = f"SELECT min(start_ms), max(start_ms) {self._calls} GROUP BY start_ms // {DAY_MS} ORDER BY 1"
        ends_ms = [time_ms for ends in self._tables.fetch_rows(query, self._values) for time_ms in ends]
        return CallTimes(ends_ms, mean_interval_ms=(self.span_ms[1] - self.span_ms[0]) // max(self.count - 1, 1))

    def write(self, path: Path, vaults: Sequence[Vault], record_keys: ReadRecordKeys, show: ShowProgress) -> int:
        """Write the calls; return how many have only a prefix. Raises ConfigError if there are too many."""
        if self.count > CALLS_MAX and not self._has_period:
            raise ConfigError("the account has too many calls to search", Setting("period"), hint="Enter the period")
        names = "start,answer,billsec"
        product = ""
        if len(self.products) > 1:
            names = f"{names},{PRODUCT_COLUMN}"
            product = ", ',', product"
        start = _time_sql("calls.start_ms")
        answer = _time_sql("coalesce(nullif(answer_ms, 0), calls.start_ms)")
        query = f"""SELECT split_part(record_ours, '/', 1) AS tx_id, split_part(record_ours, '/', 2)::INT AS tx_index,
                prefix, concat({start}, ',', CASE WHEN seconds_ours > 0 OR price_ours > 0 THEN {answer} END, ',',
                    coalesce(seconds_ours, 0){product}), dialled, lrn
            FROM (SELECT * {self._calls}) calls LEFT JOIN (SELECT place, max(answer_ms) AS answer_ms FROM book.seen
                WHERE partner = $partner AND is_ours GROUP BY place) ON place = record_ours
            LEFT JOIN (SELECT place AS record_ours, dialled, lrn FROM book.ported WHERE partner = $partner)
                USING (record_ours)
            ORDER BY height_ours, tx_id, tx_index"""  # noqa: S608 - constants and integers only
        unknown = 0
        written = 0
        with path.open("wb") as file:
            file.write(f"{names},called,caller{',lrn' * bool(self.ported_spans)}\n".encode())
            for rows in self._tables.fetch_batches(query, self._values):
                records = _find_records(rows, record_keys)
                keys = [record.record_key for record in records]
                callees = dict[bytes, bytes]()
                callers = dict[bytes, bytes]()
                for vault in vaults:
                    its_callees, its_callers = self._read_numbers(vault, list(compress(records, keys)))
                    callees |= its_callees
                    callers |= its_callers
                for key, (_, _, prefix, cells, dialled, lrn) in zip(keys, rows, strict=True):
                    if not (called := callees.get(key)):
                        # The call was made, so it must keep its price.
                        called = _fill_number(dialled or prefix)
                        unknown = unknown + 1
                    numbers = [called, callers.get(key, b"")]
                    if self.ported_spans:
                        numbers.append(called if lrn is None else self._read_lrn(vaults, key) or _fill_number(lrn))
                    file.write(b",".join([cells.encode(), *map(_as_cell, numbers)]) + b"\n")
                written += len(rows)
                show(Progress("Reading your calls", 100 * written // self.count))
        return unknown

    def _read_lrn(self, vaults: Sequence[Vault], key: bytes) -> bytes:
        for vault in vaults if key else ():
            for route in decode_routes(vault.routes_of([key]).get(key, "")):
                if route.partner == self._values["partner"]:
                    return (read_lrn(vault, key, route) or "").encode()
        return b""

    def _read_numbers(
        self, vault: Vault, records: Sequence[RecordPosition]
    ) -> tuple[dict[bytes, bytes], dict[bytes, bytes]]:
        """Return the callees of records, with the corrections of their number format, and the callers."""
        routes, callers, callees = vault.routes_and_parties(records)
        corrections = {
            text: route.renumbering
            for text in set(routes.values())
            for route in decode_routes(text)
            if route.partner == self._values["partner"] and route.renumbering is not None
        }
        for key, callee in callees.items() if corrections else ():
            if (renumbering := corrections.get(routes[key])) is not None:
                callees[key] = renumbering.apply(callee)
        return callees, callers


def _fill_number(prefix: str | None) -> bytes:
    return f"+{prefix.ljust(NUMBER_DIGITS, '0')}".encode() if prefix else b""


def _find_records(rows: Sequence[tuple[Any, ...]], record_keys: ReadRecordKeys) -> list[RecordPosition]:
    """Return the record of each row. Rows begin with its transaction and its index."""
    records: list[RecordPosition] = []
    for tx_id, in_transaction in groupby(rows, itemgetter(0)):
        indexes = [row[1] for row in in_transaction]
        records += map(RecordPosition, record_keys(tx_id, indexes), repeat(bytes.fromhex(tx_id)), indexes)
    return records


def _time_sql(time_ms: str) -> str:
    return f"strftime(epoch_ms({time_ms}), '%Y-%m-%dT%H:%M:%S.%g+00:00')"


def _as_cell(party: bytes) -> bytes:
    if party.removeprefix(b"+").isdigit():
        return party
    return b'"%b"' % party.decode(errors="replace").replace('"', '""').encode()


def write_rates(
    table: RateTable,
    agreements: Sequence[PartnerTerms],
    span_ms: tuple[int, int],
    products: Sequence[str] = ("",),
    *,
    rate_by: str = "",
) -> None:
    """Write the supplier's rates for the products of some calls. Raises LedgerError."""
    leads = {product: product_prefix(product, "") if len(products) > 1 else "" for product in products}
    write_rate_table(
        table, {lead: _supplier_rates(agreements, product) for product, lead in leads.items()}, span_ms, rate_by
    )


def find_rated_number(agreements: Sequence[PartnerTerms], calls: AccountCalls) -> str:
    """Return the number by which the account rates ported calls; empty if nobody has said. Raises ConfigError."""
    numbers = set[str]()
    for product, (first_ms, last_ms) in (calls.ported_spans or dict.fromkeys(calls.products, calls.span_ms)).items():
        rates = _supplier_rates(agreements, product)
        uploads = rates.uploads_between(first_ms, last_ms + 1)
        numbers.update(rates.rate_by(max(upload.from_ms, first_ms)) for upload in uploads)
    if BY_LRN not in numbers:
        return min(numbers, default="")
    if len(numbers) > 1 and calls.ported_spans:
        what = "only some of the ported calls are rated by LRN"
        raise ConfigError(what, Setting("period"), hint="Enter a period in which all rate decks rate the same number")
    return BY_LRN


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
