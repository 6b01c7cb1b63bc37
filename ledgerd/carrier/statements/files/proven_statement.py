"""Writes and signs the statement of a closed period for a partner that does not run ledgerd.

Source: docs/spec/statement-file.md.
"""

from __future__ import annotations

import csv
import io
import shutil
import textwrap
from bisect import bisect_right
from collections.abc import Mapping
from contextlib import closing, nullcontext
from itertools import islice
from pathlib import Path
from typing import Final
from zipfile import ZIP_DEFLATED, ZipFile

import msgspec

from ledger import merkle
from ledger.errors import ConfigError
from ledger.genesis import genesis_to_json
from ledger.util.time_units import DAY_MS
from ledgerd.audit.statements import files
from ledgerd.audit.statements.container import hash_file
from ledgerd.audit.statements.record_tree import RecordGroup
from ledgerd.audit.statements.verdict import LIMITS, UNSIGNED
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.postings.views import StatementReview
from ledgerd.carrier.installation.own_chains import FORMER_SUFFIX
from ledgerd.carrier.statements.account_log import AccountLog
from ledgerd.carrier.statements.closed_files import (
    Table,
    has_record_tree,
    open_closed_table,
    read_closed_calls,
    read_closed_records,
    read_closed_statement,
)
from ledgerd.carrier.statements.files.chain_records import group_by_transaction, read_transactions
from ledgerd.carrier.statements.files.statement_files import render_statement_pdf
from ledgerd.carrier.statements.files.statement_rows import statement_signatures
from ledgerd.carrier.statements.files.timestamping import RecordsStamp, read_records_stamps, read_statement_stamp
from ledgerd.carrier.statements.issuer_keys import IssuerKeys
from ledgerd.carrier.statements.stamped_records import read_stamp, stamped_days, take_stamped
from ledgerd.remote import Client
from ledgerd.remote.governance import TransactionSubmitter

_LINE_RECORDS: Final = 1_024
_HOW_TO_VERIFY: Final = (
    "statement.pdf has the amount to pay, with any fees and notes, destinations.csv the totals by destination, and "
    "calls.csv every call. To verify this ZIP file, drop it on ledgerd's offline verification page, or run its "
    "verifier, ledger-verify, with the subcommand statement."
)
_SIGNED: Final = (
    "rates.csv has the rates of these calls. The issuer has signed all files. Any .tsr files are RFC 3161 time stamps, "
    "which the verifier checks against the authority's root certificate. statement.tsr is for statement.json, and "
    "openssl ts can verify it too."
)


def write_proven_statement(
    path: Path,
    log: AccountLog,
    tables: DatabaseReader,
    review: StatementReview,
    names: Mapping[str, str],
    *,
    keys: IssuerKeys,
) -> None:
    """Write a new ZIP file. names: as for ``render_statement_pdf``. Raises LedgerError."""
    journal = log.journal_of(review.partner)
    client = log.signer.clients[0]
    digest = review.digest
    if journal is None or review.state != "agreed":
        what = "proof is available only for a closed period of an account billed from your own call records"
        raise ConfigError(what, where=f"{review.partner}, {review.period}")
    closed = read_closed_statement(journal, digest)
    totals = io.StringIO()
    rows = files.sum_by_destination(files.read_rows(open_closed_table(journal, "calls", digest)))
    csv.writer(totals).writerows([files.DESTINATION_COLUMNS, *rows])
    with ZipFile(path, "x", ZIP_DEFLATED) as archive:
        archive.writestr(files.README_FILE, _make_readme(review, closed, journal))
        archive.writestr(files.PDF_FILE, render_statement_pdf(log, tables, review, statement_signatures(review), names))
        archive.writestr(files.DESTINATIONS_FILE, totals.getvalue())
        archive.writestr(files.GENESIS_FILE, genesis_to_json(keys.genesis_of(journal)))
        _copy_table(archive, journal, "calls", digest)
        if has_record_tree(journal, digest):
            _write_tree_proof(archive, journal, digest)
        else:
            wanted = group_by_transaction(place for place, _ in read_closed_calls(journal, digest))
            move = journal.move
            with closing(client.for_chain(move.chain + FORMER_SUFFIX)) if move else nullcontext(client) as node:
                _write_receipts(archive, node, wanted, read_records_stamps(journal, node) if closed else [])
        if closed:
            archive.writestr(files.STATEMENT_FILE, closed)
            _copy_table(archive, journal, "rates", digest)
            if stamp := read_statement_stamp(journal, digest):
                archive.writestr(files.TIMESTAMP_FILE, stamp)
            _sign(archive, log.submit_signer, keys.prove_submit_key(journal))


def _make_readme(review: StatementReview, closed: bytes | None, journal: OwnJournal) -> str:
    statement = msgspec.json.decode(closed, type=files.ClosedStatement) if closed else None
    days = journal.payment_days if statement is None else statement.payment_days
    start = " from the closing" if statement is not None and statement.payment_days_from == "closing" else ""
    heading = (
        f"Statement from {review.made_by} to {review.partner} for {review.first_day} to {review.last_day} "
        f"({review.time_zone}), based on the records of {review.made_by} alone. Payment terms: {days} days{start}."
    )
    return "\n\n".join(map(textwrap.fill, [heading, _HOW_TO_VERIFY, _SIGNED if closed else UNSIGNED, LIMITS])) + "\n"


def _copy_table(archive: ZipFile, journal: OwnJournal, table: Table, digest: str) -> None:
    with archive.open(f"{table}.csv", "w", force_zip64=True) as file:
        shutil.copyfileobj(open_closed_table(journal, table, digest), file)


def _write_tree_proof(archive: ZipFile, journal: OwnJournal, digest: str) -> None:
    """Write the records of a statement, and their first time stamps."""
    records = {record.leaf(): record for record in read_closed_records(journal, digest)}
    responses = {}
    first_day = min((record.start_ms for record in records.values()), default=0) // DAY_MS
    with archive.open(files.PROOF_FILE, "w", force_zip64=True) as file:
        for day in stamped_days(journal):
            # A switch whose clock is ahead may report a call of the next day.
            if records and day >= first_day - 1:
                stamp = read_stamp(journal, day)
                for group in take_stamped(stamp, day, records):
                    file.write(msgspec.json.encode(group) + b"\n")
                    responses[day] = stamp.response
        unstamped = iter(records.values())
        while batch := list(islice(unstamped, _LINE_RECORDS)):
            file.write(msgspec.json.encode(RecordGroup(batch)) + b"\n")
    for day, response in responses.items():
        archive.writestr(files.records_timestamp_file(day), response)


def _write_receipts(archive: ZipFile, client: Client, wanted: dict[str, list[int]], stamps: list[RecordsStamp]) -> None:
    """Write the proofs of some records, which are given as indexes by transaction, and their first time stamps."""
    receipts = {tx_id: client.get(f"/v1/records/{tx_id}/{indexes[0]}/receipt") for tx_id, indexes in wanted.items()}
    first_height = min((receipt["height"] for receipt in receipts.values()), default=1)
    responses = {}
    with archive.open(files.PROOF_FILE, "w", force_zip64=True) as file:
        for tx_id, transaction in read_transactions(client, wanted, first_height):
            receipt = receipts.pop(tx_id)
            stamped = None
            if (position := bisect_right(stamps, receipt["height"], key=lambda stamp: stamp.size)) < len(stamps):
                stamp = stamps[position]
                path = client.get(f"/v1/light/history?height={receipt['height']}&size={stamp.size}")["path"]
                stamped = files.StampedHistory(stamp.size, stamp.root, list(map(bytes.fromhex, path)))
                responses[stamp.size] = stamp.response
            leaves = [merkle.leaf_hash(item) for item in transaction.items]
            records = {index: transaction.items[index] for index in wanted[tx_id]}
            proof = files.TransactionProof(msgspec.json.encode(receipt).decode(), leaves, records, stamped)
            file.write(msgspec.json.encode(proof) + b"\n")
    for size, response in responses.items():
        archive.writestr(files.records_timestamp_file(size), response)


def _sign(archive: ZipFile, signer: TransactionSubmitter, endorsements: list[files.Endorsement]) -> None:
    hashes = {name: hash_file(archive, name) for name in archive.namelist()}
    manifest = files.Manifest(hashes, signer.key.public_key.hex(), endorsements=endorsements)
    signed = msgspec.json.format(msgspec.json.encode(manifest)) + b"\n"
    archive.writestr(files.MANIFEST_FILE, signed)
    archive.writestr(files.SIGNATURE_FILE, signer.key.sign(files.signed_digest(signed)))
