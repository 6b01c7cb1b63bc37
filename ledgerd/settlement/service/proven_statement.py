"""Writes and signs the statement of a closed period for a partner that does not run ledgerd.

Source: docs/spec/statement-file.md.
"""

from __future__ import annotations

import csv
import io
import shutil
import textwrap
from bisect import bisect_right
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final
from zipfile import ZIP_DEFLATED, ZipFile

import msgspec

from ledger import merkle
from ledger.codec import decode
from ledger.crypto import key_id_of
from ledger.errors import ConfigError
from ledger.genesis import Genesis, genesis_to_json
from ledgerd.audit.statements import files
from ledgerd.audit.statements.container import hash_file
from ledgerd.audit.statements.signature import signing_keys
from ledgerd.audit.statements.verdict import LIMITS, UNSIGNED
from ledgerd.remote import Client
from ledgerd.remote.exported_chain import open_export
from ledgerd.remote.governance import TransactionSubmitter
from ledgerd.settlement.accounts.views import StatementReview
from ledgerd.settlement.messages.own_journal import OwnJournal
from ledgerd.settlement.messages.settlement_client import SettlementClient
from ledgerd.settlement.service.chain_records import group_by_transaction, read_transactions
from ledgerd.settlement.service.statement_files import render_statement_pdf
from ledgerd.settlement.service.timestamping import RecordsStamp, read_records_stamps, read_statement_stamp
from ledgerd.settlement.statements.closed_files import Table, closed_digests, open_closed_table, read_closed_statement

_HOW_TO_VERIFY: Final = (
    "statement.pdf has the amount to pay, destinations.csv the totals by destination, and calls.csv every call. To "
    "verify this ZIP file, drop it on ledgerd's offline verification page, or run its verifier, ledger-verify, "
    "with the subcommand statement."
)
_SIGNED: Final = (
    "rates.csv has the rates of these calls. The issuer has signed all files. Any .tsr files are RFC 3161 time stamps, "
    "which the verifier checks against the authority's root certificate. statement.tsr is for statement.json, and "
    "openssl ts can verify it too."
)


def write_proven_statement(
    path: Path, settlement: SettlementClient, review: StatementReview, names: Mapping[str, str]
) -> None:
    """Write a new ZIP file. names: as for ``render_statement_pdf``. Raises LedgerError."""
    journal, client, digest = settlement.journal_of(review.partner), settlement.signer.clients[0], review.digest
    if journal is None or review.state != "agreed":
        what = "proof is available only for a closed period of an account that is based on your records alone"
        raise ConfigError(what, where=f"{review.partner}, {review.period}")
    closed, totals = read_closed_statement(journal, digest), io.StringIO()
    rows = files.sum_by_destination(files.read_rows(open_closed_table(journal, "calls", digest)))
    csv.writer(totals).writerows([files.DESTINATION_COLUMNS, *rows])
    with open_export(client, 1 + settlement.signer.get("/v1/head")["final"]["height"]) as source:
        genesis = decode(source.genesis() or b"", Genesis)
    with ZipFile(path, "x", ZIP_DEFLATED) as archive:
        archive.writestr(files.README_FILE, _make_readme(review, closed, journal))
        archive.writestr(files.PDF_FILE, render_statement_pdf(settlement, review, names))
        archive.writestr(files.DESTINATIONS_FILE, totals.getvalue())
        archive.writestr(files.GENESIS_FILE, genesis_to_json(genesis))
        _copy_table(archive, journal, "calls", digest)
        wanted = group_by_transaction(_list_records(journal, digest))
        _write_proof(archive, client, wanted, read_records_stamps(journal, client) if closed else [])
        if closed:
            archive.writestr(files.STATEMENT_FILE, closed)
            _copy_table(archive, journal, "rates", digest)
            if stamp := read_statement_stamp(journal, digest):
                archive.writestr(files.TIMESTAMP_FILE, stamp)
            _sign(archive, settlement.submit_signer, _prove_key(settlement.submit_signer, genesis, journal))


def _make_readme(review: StatementReview, closed: bytes | None, journal: OwnJournal) -> str:
    days = msgspec.json.decode(closed, type=files.ClosedStatement).payment_days if closed else journal.payment_days
    heading = (
        f"Statement from {review.made_by} to {review.partner} for {review.first_day} to {review.last_day} "
        f"({review.time_zone}), based on the records of {review.made_by} alone. Payment terms: {days} days."
    )
    return "\n\n".join(map(textwrap.fill, [heading, _HOW_TO_VERIFY, _SIGNED if closed else UNSIGNED, LIMITS])) + "\n"


def _copy_table(archive: ZipFile, journal: OwnJournal, table: Table, digest: str) -> None:
    with archive.open(f"{table}.csv", "w", force_zip64=True) as file:
        shutil.copyfileobj(open_closed_table(journal, table, digest), file)


def _list_records(journal: OwnJournal, digest: str) -> Iterator[str]:
    return (row["record"] for row in files.read_rows(open_closed_table(journal, "calls", digest)) if row["record"])


def _write_proof(archive: ZipFile, client: Client, wanted: dict[str, list[int]], stamps: list[RecordsStamp]) -> None:
    """Write the proofs of some records, which are given as indexes by transaction, and their first time stamps."""
    receipts = {tx_id: client.get(f"/v1/records/{tx_id}/{indexes[0]}/receipt") for tx_id, indexes in wanted.items()}
    first_height, responses = min((receipt["height"] for receipt in receipts.values()), default=1), {}
    with archive.open(files.PROOF_FILE, "w", force_zip64=True) as file:
        for tx_id, transaction in read_transactions(client, wanted, first_height):
            receipt, stamped = receipts.pop(tx_id), None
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


def _prove_key(signer: TransactionSubmitter, genesis: Genesis, journal: OwnJournal) -> str:
    """Return a receipt that proves a rotated key; empty for a key in the genesis."""
    public_key = signer.key.public_key
    if public_key in signing_keys(genesis, signer.member_id):
        return ""
    billed = (place for digest in reversed(closed_digests(journal)) for place in _list_records(journal, digest))
    if (place := next(billed, None)) is None:
        what = "cannot prove the rotated signing key, because no statement has a call yet"
        raise ConfigError(what, hint="Close a period with calls first")
    receipt = signer.get(f"/v1/records/{place}/receipt?keys={key_id_of(public_key).hex()}")
    return msgspec.json.encode(receipt).decode()


def _sign(archive: ZipFile, signer: TransactionSubmitter, key_receipt: str) -> None:
    hashes = {name: hash_file(archive, name) for name in archive.namelist()}
    manifest = files.Manifest(hashes, signer.key.public_key.hex(), key_receipt)
    signed = msgspec.json.format(msgspec.json.encode(manifest)) + b"\n"
    archive.writestr(files.MANIFEST_FILE, signed)
    archive.writestr(files.SIGNATURE_FILE, signer.key.sign(files.signed_digest(signed)))
