"""Verifies one statement: its signature, records, prices, totals and time stamps.

``explorer/statement`` does the same in the browser, and the tests give both the same forgeries.

Source: docs/spec/statement-file.md.
"""

from __future__ import annotations

import csv
import lzma
import struct
import zlib
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from decimal import Decimal
from functools import cache
from typing import TYPE_CHECKING, Final, NamedTuple
from zipfile import BadZipFile, ZipFile

from ledger.errors import InvalidProof
from ledger.genesis import Genesis, chain_id_of, genesis_from_json
from ledgerd.audit.statements import files
from ledgerd.audit.statements.amounts import PRICE_PLACES, Charges, check_payments, check_price, parse_units
from ledgerd.audit.statements.container import check_layout, hash_file, read_lines, read_small_file
from ledgerd.audit.statements.record_tree import record_id
from ledgerd.audit.statements.records import ProvenCall, ProvenGroup, read_receipt_proof, read_tree_proof
from ledgerd.audit.statements.signature import read_signed_statement
from ledgerd.audit.statements.timestamps import verify_timestamp

if TYPE_CHECKING:
    from cryptography.x509 import Certificate

ARCHIVE_ERRORS: Final = (
    BadZipFile, OSError, EOFError, RuntimeError, ValueError, struct.error, zlib.error, lzma.LZMAError,
)  # fmt: skip
"""What ``zipfile`` raises for a damaged, encrypted or unsupported archive."""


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


class VerifiedStatement(NamedTuple):
    """A valid file."""

    facts: StatementFacts
    billed: dict[str, bool]
    """For each record's ID, whether it is billed as a correction."""


def verify_statement(
    archive: ZipFile, genesis: Genesis | None = None, authorities: Sequence[Certificate] = ()
) -> VerifiedStatement:
    """Verify a statement. Raises LedgerError.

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
            facts.statement = read_signed_statement(archive, genesis)
            facts.member_id = facts.statement.issuer
            facts.sha256 = hash_file(archive, files.STATEMENT_FILE)
        with closing(read_lines(archive, files.PROOF_FILE)) as lines:
            proven = _prove_calls(archive, _read_proof(lines, facts.statement, genesis), authorities, facts)
        billed = _check_calls(archive, proven, facts)
        _check_totals(archive, facts)
    except (*ARCHIVE_ERRORS, LookupError, TypeError, ArithmeticError, csv.Error) as error:
        raise InvalidProof("a part of the statement is missing or unreadable", actual=str(error)) from None
    if facts.statement is None or not facts.statement.has_record_tree:
        billed = {record_id(place): is_correction for place, is_correction in billed.items()}
    return VerifiedStatement(facts, billed)


def _read_table(archive: ZipFile, name: str) -> Iterator[files.Row]:
    return csv.DictReader(read_lines(archive, name), restval="")


def _is_unsigned_format(archive: ZipFile) -> bool:
    has_other_files = not files.UNSIGNED_FILES.issuperset(archive.namelist())
    return not has_other_files and "rate_ids" not in next(read_lines(archive, files.CALLS_FILE), "")


def _read_proof(
    lines: Iterator[str], statement: files.ClosedStatement | None, genesis: Genesis
) -> Iterator[ProvenGroup]:
    if statement is not None and statement.has_record_tree:
        return read_tree_proof(lines, statement)
    return read_receipt_proof(lines, genesis)


def _prove_calls(
    archive: ZipFile, groups: Iterator[ProvenGroup], authorities: Sequence[Certificate], facts: StatementFacts
) -> dict[str, ProvenCall]:
    """Return the calls in the proof by record, and note in ``facts`` when they existed."""

    @cache
    def stamp_time_ms(name: str, message: bytes) -> int:
        return verify_timestamp(read_small_file(archive, name), message, authorities, name)

    proven = dict[str, ProvenCall]()
    statement_times = []
    facts.has_timestamps = any(name.endswith(".tsr") for name in archive.namelist())
    if authorities and files.TIMESTAMP_FILE in archive.namelist():
        statement_times = [stamp_time_ms(files.TIMESTAMP_FILE, read_small_file(archive, files.STATEMENT_FILE))]
        facts.stamped_utc = files.format_utc(statement_times[0])
    for group in groups:
        calls = dict(group.calls)
        is_repeated = len(calls) < len(group.calls) or not proven.keys().isdisjoint(calls)
        if is_repeated or facts.member_id not in {"", group.member_id}:
            raise InvalidProof("a record is repeated, or is not the issuer's", where=files.PROOF_FILE)
        facts.member_id = group.member_id
        facts.recorded_by = max(facts.recorded_by, group.recorded_by)
        proven |= calls if authorities else {record: call._replace(route=None) for record, call in calls.items()}
        times = list(statement_times)
        if authorities and group.stamp is not None:
            times.append(stamp_time_ms(*group.stamp))
        if times:
            facts.stamped_calls += len(calls)
            delay_ms = min(times) - min(call.start_ms for call in calls.values())
            facts.stamp_delay_ms = max(facts.stamp_delay_ms, delay_ms)
    return proven


def _check_calls(archive: ZipFile, proven: dict[str, ProvenCall], facts: StatementFacts) -> dict[str, bool]:
    """Check each call against its record and its rate. Return for each record whether it is billed as a correction."""
    rates = _read_rates(archive) if facts.statement else {}
    billed = dict[str, bool]()
    not_recomputed = defaultdict[tuple[str, str], Decimal](Decimal)
    for number, row in enumerate(_read_table(archive, files.CALLS_FILE), 2):
        where = f"{files.CALLS_FILE}, line {number}"
        rate_ids = []
        if row["kind"] != files.ADJUSTMENT:
            call = _take_record(row, proven, where)
            billed[row["record"]] = row["kind"] == files.CORRECTED
            facts.corrected += int(row["seconds"]) != call.seconds
            rate_ids = row.get("rate_ids", "").split()
            for rate_id in rate_ids:
                check_price(row, call, rates[rate_id], where)
            if call.route is not None:
                products = {rates[rate_id]["product"] for rate_id in rate_ids}
                is_same = call.route.destination == row["destination"] and products <= {call.route.product}
                facts.stamped_routes += is_same
                facts.changed_routes += not is_same
        if parse_units(row["price"] or "0", PRICE_PLACES) and not rate_ids:
            not_recomputed[row["charged_by"], row["currency"]] += Decimal(row["price"])
    if proven:
        raise InvalidProof("a proven call is missing from the list", where=files.CALLS_FILE, expected=min(proven))
    facts.calls = len(billed)
    facts.not_recomputed = _describe_charges(not_recomputed)
    return billed


def _read_rates(archive: ZipFile) -> dict[str, files.Row]:
    rows = list(_read_table(archive, files.RATES_FILE))
    rates = {row["id"]: row for row in rows}
    if len(rates) < len(rows):
        raise InvalidProof("two rates have the same ID", where=files.RATES_FILE)
    return rates


def _take_record(row: files.Row, proven: dict[str, ProvenCall], where: str) -> ProvenCall:
    if (call := proven.pop(row["record"], None)) is None:
        raise InvalidProof("the call has no proven record, or is listed twice", where=where)
    if row["start_utc"] != (start := files.format_utc(call.start_ms)):
        raise InvalidProof("the start differs from the record", where, expected=start, actual=row["start_utc"])
    if parse_units(row["seconds"]) != call.seconds and row["kind"] != files.CORRECTED:
        raise InvalidProof("the duration differs from the record", where, call.seconds, row["seconds"])
    return call


def _check_totals(archive: ZipFile, facts: StatementFacts) -> None:
    totals = files.sum_by_destination(_read_table(archive, files.CALLS_FILE))
    stated = _read_table(archive, files.DESTINATIONS_FILE)
    if totals != [[row[name] for name in files.DESTINATION_COLUMNS] for row in stated]:
        raise InvalidProof("the totals are not the sums of the calls", where=files.DESTINATIONS_FILE)
    charges = defaultdict[tuple[str, str], Decimal](Decimal)
    for party, currency, *_, amount in totals:
        charges[party, currency] += Decimal(amount)
    if facts.statement is not None:
        check_payments(facts.statement, charges)
    facts.totals = _describe_charges(charges)


def _describe_charges(charges: Charges) -> list[str]:
    return [f"{party} charges {amount:,} {currency}" for (party, currency), amount in sorted(charges.items())]
