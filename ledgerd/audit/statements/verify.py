"""Verifies one statement: its signature, records, prices, totals and time stamps.

``explorer/statement`` does the same in the browser, and the tests give both the same forgeries.

Source: docs/spec/statement-file.md.
"""

import csv
import lzma
import struct
import zlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from decimal import Decimal
from functools import cache, lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple
from zipfile import BadZipFile, ZipFile

from ledger.errors import InvalidProof
from ledger.genesis import Genesis, chain_id_of, genesis_from_json
from ledgerd.audit.statements import files
from ledgerd.audit.statements.amounts import PRICE_PLACES, Charges, check_payments, check_price, parse_units
from ledgerd.audit.statements.container import check_layout, hash_file, read_lines, read_small_file
from ledgerd.audit.statements.records import (
    ProvenCall,
    ProvenGroup,
    read_receipt_proof,
    read_tree_proof,
    root_of_stream,
)
from ledgerd.audit.statements.signature import read_signed_statement
from ledgerd.audit.statements.tables import ListedCall, StatementTables, reporting_disk_errors
from ledgerd.audit.statements.timestamps import verify_timestamp

if TYPE_CHECKING:
    from cryptography.x509 import Certificate

ARCHIVE_ERRORS: Final = (
    BadZipFile, OSError, EOFError, RuntimeError, ValueError, struct.error, zlib.error, lzma.LZMAError,
)  # fmt: skip
"""What ``zipfile`` raises for a damaged, encrypted or unsupported archive."""
CACHED_RATES: Final = 4_096


@dataclass(slots=True)
class StatementFacts:
    """What a valid file proves."""

    chain_id: str
    member_id: str = ""
    calls: int = 0
    corrected: int = 0
    """How many calls are billed with another duration than their record has."""
    recorded_by: str = ""
    """A time at which all the records existed, by the issuer's clock."""
    totals: list[str] = field(default_factory=list)
    statement: files.ClosedStatement | None = None
    """None for a statement of release 1.2.0, whose totals are not proven."""
    titles: dict[str, str] = field(default_factory=dict)
    """By short name, what the PDF calls the parties. The issuer has signed these names, but has also chosen them."""
    sha256: str = ""
    not_recomputed: list[str] = field(default_factory=list)
    """The totals of adjustments, and of calls that name no rate."""
    has_timestamps: bool = False
    stamped_utc: str = ""
    """When a trusted authority saw the statement."""
    stamped_calls: int = 0
    stamp_delay_ms: int = 0
    """The longest time from the start of one of these calls to its first time stamp."""
    stamped_routes: int = 0
    """How many calls have the destination and product that a trusted authority saw on their day."""
    changed_routes: int = 0
    """How many have others."""

    @property
    def has_record_tree(self) -> bool:
        """Whether its records have IDs and a tree, instead of places and receipts."""
        return self.statement is not None and self.statement.has_record_tree


class VerifiedStatement(NamedTuple):
    """A valid file."""

    facts: StatementFacts
    tables: StatementTables
    """Its calls, for the comparison with other statements."""


@reporting_disk_errors()
def verify_statement(
    archive: ZipFile, genesis: Genesis | None = None, authorities: Sequence[Certificate] = ()
) -> VerifiedStatement:
    """Verify a statement. Raises LedgerError; a StoreError means that there is no verdict.

    Args:
        archive: the statement's file.
        genesis: of the issuer's chain; by default the one in the file.
        authorities: root certificates. Without any, time stamps are ignored.
    """
    try:
        check_layout(archive)
        genesis = genesis or genesis_from_json(read_small_file(archive, files.GENESIS_FILE), where=files.GENESIS_FILE)
        facts = StatementFacts(chain_id_of(genesis).hex())
        if not _is_unsigned_format(archive):
            facts.statement, facts.titles = read_signed_statement(archive, genesis)
            facts.member_id = facts.statement.issuer
            facts.sha256 = hash_file(archive, files.STATEMENT_FILE)
        tables = StatementTables()
        with closing(read_lines(archive, files.PROOF_FILE)) as lines:
            tables.store_proof(_date_groups(archive, _read_proof(lines, facts.statement, genesis), authorities, facts))
        if facts.statement is not None:
            _check_root(facts.statement, tables)
            with _open_table(archive, files.RATES_FILE) as rows:
                tables.store_rates(rows)
        with _open_table(archive, files.CALLS_FILE) as rows:
            tables.store_calls(_list_calls(rows))
        with _open_table(archive, files.CALLS_FILE) as rows:
            totals = files.sum_by_destination(_check_calls(rows, tables, facts, trusts_routes=bool(authorities)))
        _check_totals(archive, totals, facts)
    except (*ARCHIVE_ERRORS, LookupError, TypeError, ArithmeticError, csv.Error) as error:
        raise InvalidProof("a part of the statement is missing or unreadable", actual=str(error)) from None
    return VerifiedStatement(facts, tables)


@contextmanager
def _open_table(archive: ZipFile, name: str) -> Iterator[Iterable[files.Row]]:
    with closing(read_lines(archive, name)) as lines:
        yield csv.DictReader(lines, restval="")


def _is_unsigned_format(archive: ZipFile) -> bool:
    has_other_files = not files.UNSIGNED_FILES.issuperset(archive.namelist())
    return not has_other_files and "rate_ids" not in next(read_lines(archive, files.CALLS_FILE), "")


def _read_proof(
    lines: Iterator[str], statement: files.ClosedStatement | None, genesis: Genesis
) -> Iterator[ProvenGroup]:
    if statement is not None and statement.has_record_tree:
        return read_tree_proof(lines, statement)
    return read_receipt_proof(lines, genesis)


def _date_groups(
    archive: ZipFile, groups: Iterator[ProvenGroup], authorities: Sequence[Certificate], facts: StatementFacts
) -> Iterator[ProvenGroup]:
    """Yield the lines of the proof, and note in ``facts`` when their calls existed."""

    @cache
    def stamp_time_ms(name: str, message: bytes) -> int:
        return verify_timestamp(read_small_file(archive, name), message, authorities, name)

    statement_times = []
    facts.has_timestamps = any(name.endswith(".tsr") for name in archive.namelist())
    if authorities and files.TIMESTAMP_FILE in archive.namelist():
        statement_times = [stamp_time_ms(files.TIMESTAMP_FILE, read_small_file(archive, files.STATEMENT_FILE))]
        facts.stamped_utc = files.format_utc(statement_times[0])
    for group in groups:
        if facts.member_id not in {"", group.member_id}:
            raise InvalidProof("a record is repeated, or is not the issuer's", where=files.PROOF_FILE)
        facts.member_id = group.member_id
        facts.recorded_by = max(facts.recorded_by, group.recorded_by)
        times = list(statement_times)
        if authorities and group.stamp is not None:
            times.append(stamp_time_ms(*group.stamp))
        if times:
            facts.stamped_calls += len(group.calls)
            delay_ms = min(times) - min(call.start_ms for _, call in group.calls)
            facts.stamp_delay_ms = max(facts.stamp_delay_ms, delay_ms)
        yield group


def _check_root(statement: files.ClosedStatement, tables: StatementTables) -> None:
    if statement.has_record_tree and root_of_stream(tables.sorted_leaves()).hex() != statement.records_root:
        raise InvalidProof("the records were changed after the period was closed", where=files.PROOF_FILE)


def _list_calls(rows: Iterable[files.Row]) -> Iterator[ListedCall]:
    for number, row in enumerate(rows, 2):
        if row["kind"] != files.ADJUSTMENT:
            yield ListedCall(row["record"], number, row["kind"] == files.CORRECTED)


def _check_calls(
    rows: Iterable[files.Row], tables: StatementTables, facts: StatementFacts, *, trusts_routes: bool
) -> Iterator[files.Row]:
    """Yield the rows of the calls, each after checking it against its record and its rate. Count them in ``facts``.

    trusts_routes: the time stamps of the routes in the proof were verified.
    """
    read_rate = lru_cache(CACHED_RATES)(tables.read_rate)
    records = tables.records_by_line()
    not_recomputed = defaultdict[tuple[str, str], Decimal](Decimal)
    for number, row in enumerate(rows, 2):
        where = f"{files.CALLS_FILE}, line {number}"
        rate_ids = []
        if row["kind"] != files.ADJUSTMENT:
            line, call = next(records, (0, None))
            if call is None or line != number:
                raise InvalidProof("the call has no proven record, or is listed twice", where=where)
            _check_times(row, call, where)
            facts.calls += 1
            facts.corrected += int(row["seconds"]) != call.seconds
            rate_ids = row.get("rate_ids", "").split()
            for rate_id in rate_ids:
                check_price(row, call, read_rate(rate_id), where)
            if trusts_routes and call.route is not None:
                products = {read_rate(rate_id)["product"] for rate_id in rate_ids}
                is_same = call.route.destination == row["destination"] and products <= {call.route.product}
                facts.stamped_routes += is_same
                facts.changed_routes += not is_same
        if parse_units(row["price"] or "0", PRICE_PLACES) and not rate_ids:
            not_recomputed[row["charged_by"], row["currency"]] += Decimal(row["price"])
        yield row
    if (unlisted := tables.find_unlisted_record()) is not None:
        raise InvalidProof("a proven call is missing from the list", where=files.CALLS_FILE, expected=unlisted)
    facts.not_recomputed = _describe_charges(not_recomputed)


def _check_times(row: files.Row, call: ProvenCall, where: str) -> None:
    if row["start_utc"] != (start := files.format_utc(call.start_ms)):
        raise InvalidProof("the start differs from the record", where, expected=start, actual=row["start_utc"])
    if parse_units(row["seconds"]) != call.seconds and row["kind"] != files.CORRECTED:
        raise InvalidProof("the duration differs from the record", where, call.seconds, row["seconds"])


def _check_totals(archive: ZipFile, totals: list[list[str]], facts: StatementFacts) -> None:
    with _open_table(archive, files.DESTINATIONS_FILE) as rows:
        stated = [[row[name] for name in files.DESTINATION_COLUMNS] for row in rows]
    if totals != stated:
        raise InvalidProof("the totals are not the sums of the calls", where=files.DESTINATIONS_FILE)
    charges = defaultdict[tuple[str, str], Decimal](Decimal)
    for party, currency, *_, amount in totals:
        charges[party, currency] += Decimal(amount)
    if facts.statement is not None:
        check_payments(facts.statement, charges)
        facts.totals = _describe_charges(charges)


def _describe_charges(charges: Charges) -> list[str]:
    return [f"{party} charges {amount:,} {currency}" for (party, currency), amount in sorted(charges.items())]
