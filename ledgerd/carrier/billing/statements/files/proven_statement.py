"""Writes and signs the statement of a closed period for a partner that does not run ledgerd.

Source: docs/spec/statement-file.md.
"""

import textwrap
from bisect import bisect_right
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, nullcontext
from functools import partial
from hashlib import sha256
from itertools import islice, zip_longest
from typing import BinaryIO, Final
from zipfile import ZIP_DEFLATED, ZipFile

import msgspec

from ledger import merkle
from ledger.errors import ConfigError
from ledger.genesis import genesis_to_json
from ledger.util.time_units import DAY_MS
from ledgerd.audit.statements import files
from ledgerd.audit.statements.record_tree import RecordGroup, StatedRecord
from ledgerd.audit.statements.verdict import LIMITS, UNSIGNED
from ledgerd.carrier.billing.journal.encrypted_files import Write
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.postings.views import StatementReview
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.billing.statements.closed_files import (
    Table,
    has_record_tree,
    open_closed_table,
    read_closed_calls,
    read_closed_records,
    read_closed_statement,
    read_closed_totals,
)
from ledgerd.carrier.billing.statements.files.chain_records import group_by_transaction, read_transactions
from ledgerd.carrier.billing.statements.files.record_index import open_record_index
from ledgerd.carrier.billing.statements.files.statement_files import read_closed_titles, render_statement_pdf
from ledgerd.carrier.billing.statements.files.statement_rows import statement_signatures
from ledgerd.carrier.billing.statements.files.timestamping import (
    RecordsStamp,
    read_records_stamps,
    read_statement_stamp,
)
from ledgerd.carrier.billing.statements.issuer_keys import IssuerKeys
from ledgerd.carrier.billing.statements.stamped_records import read_stamp, stamped_days, take_stamped
from ledgerd.carrier.billing.statements.tables.statement_lines import format_csv
from ledgerd.carrier.installation.own_chains import FORMER_SUFFIX
from ledgerd.governance.governance import TransactionSubmitter
from ledgerd.remote import Client

_LINE_RECORDS: Final = 1_024
_PIECE_BYTES: Final = 64 * _LINE_RECORDS
"""Less than that many calls take, so that the table of calls has more pieces than the proof has lines."""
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


class _Archive:
    """Hashes files while it adds them to a ZIP archive, which is never read again."""

    def __init__(self, zipped: ZipFile) -> None:
        self._zipped = zipped
        self.hashes = dict[str, str]()

    def add(self, name: str, contents: bytes | str) -> None:
        data = contents.encode() if isinstance(contents, str) else contents
        self._zipped.writestr(name, data)
        self.hashes[name] = sha256(data).hexdigest()

    @contextmanager
    def adding(self, name: str) -> Iterator[Write]:
        def write(data: bytes) -> None:
            digest.update(data)
            file.write(data)

        digest = sha256()
        with self._zipped.open(name, "w", force_zip64=True) as file:
            yield write
        self.hashes[name] = digest.hexdigest()


def write_proven_statement(
    file: BinaryIO,
    log: AccountLog,
    tables: DatabaseReader,
    review: StatementReview,
    names: Mapping[str, str],
    *,
    keys: IssuerKeys,
) -> None:
    """Write a ZIP file. names: as for ``render_statement_pdf``. Raises LedgerError, or the file's OSError."""
    journal = log.journal_of(review.partner)
    client = log.signer.clients[0]
    digest = review.digest
    if journal is None or review.state != "agreed":
        what = "proof is available only for a closed period of an account billed from your own call records"
        raise ConfigError(what, where=f"{review.partner}, {review.period}")
    closed = read_closed_statement(journal, digest)
    destinations = read_closed_totals(journal, digest, review.period).destinations
    with ZipFile(file, "w", ZIP_DEFLATED) as zipped:
        archive = _Archive(zipped)
        archive.add(files.README_FILE, _make_readme(review, closed, journal))
        archive.add(files.PDF_FILE, render_statement_pdf(log, tables, review, statement_signatures(review), names))
        archive.add(files.DESTINATIONS_FILE, format_csv([files.DESTINATION_COLUMNS, *destinations]))
        archive.add(files.GENESIS_FILE, genesis_to_json(keys.genesis_of(journal)))
        if has_record_tree(journal, digest):
            write_calls = _write_stamped_calls if stamped_days(journal) else _write_unstamped_calls
            write_calls(archive, journal, digest)
        else:
            _copy_table(archive, journal, "calls", digest)
            wanted = group_by_transaction(place for place, _ in read_closed_calls(journal, digest))
            move = journal.move
            with closing(client.for_chain(move.chain + FORMER_SUFFIX)) if move else nullcontext(client) as node:
                _write_receipts(archive, node, wanted, read_records_stamps(journal, node) if closed else [])
        if closed:
            archive.add(files.STATEMENT_FILE, closed)
            _copy_table(archive, journal, "rates", digest)
            if stamp := read_statement_stamp(journal, digest):
                archive.add(files.TIMESTAMP_FILE, stamp)
            _sign(
                archive, log.submit_signer, keys.prove_submit_key(journal), read_closed_titles(journal, review, names)
            )


def _make_readme(review: StatementReview, closed: bytes | None, journal: OwnJournal) -> str:
    statement = msgspec.json.decode(closed, type=files.ClosedStatement) if closed else None
    days = journal.payment_days if statement is None else statement.payment_days
    start = " from the closing" if statement is not None and statement.payment_days_from == "closing" else ""
    heading = (
        f"Statement from {review.made_by} to {review.partner} for {review.first_day} to {review.last_day} "
        f"({review.time_zone}), based on the records of {review.made_by} alone. Payment terms: {days} days{start}."
    )
    return "\n\n".join(map(textwrap.fill, [heading, _HOW_TO_VERIFY, _SIGNED if closed else UNSIGNED, LIMITS])) + "\n"


def _read_pieces(journal: OwnJournal, table: Table, digest: str) -> Iterator[bytes]:
    with open_closed_table(journal, table, digest) as file:
        yield from iter(partial(file.read, _PIECE_BYTES), b"")


def _copy_table(archive: _Archive, journal: OwnJournal, table: Table, digest: str) -> None:
    with archive.adding(f"{table}.csv") as write:
        for piece in _read_pieces(journal, table, digest):
            write(piece)


def _in_lines(records: Iterator[StatedRecord]) -> Iterator[list[StatedRecord]]:
    while batch := list(islice(records, _LINE_RECORDS)):
        yield batch


def _write_unstamped_records(write: Write, records: Iterator[StatedRecord]) -> None:
    for batch in _in_lines(records):
        write(msgspec.json.encode(RecordGroup(batch)) + b"\n")


def _write_unstamped_calls(archive: _Archive, journal: OwnJournal, digest: str) -> None:
    """Write the calls and records of a statement whose account has no time stamps."""
    _copy_table(archive, journal, "calls", digest)
    with archive.adding(files.PROOF_FILE) as write:
        _write_unstamped_records(write, read_closed_records(journal, digest))


def _write_stamped_calls(archive: _Archive, journal: OwnJournal, digest: str) -> None:
    """Write the calls and records of a statement, and their first time stamps."""
    responses = {}
    with open_record_index(journal.path) as records:
        # The index is filled while the calls are copied, because a download that is silent for long times out.
        with archive.adding(files.CALLS_FILE) as write:
            batches = _in_lines(read_closed_records(journal, digest))
            for piece, batch in zip_longest(_read_pieces(journal, "calls", digest), batches):
                write(piece or b"")
                records.add(batch or ())
        first_day = records.first_start_ms() // DAY_MS
        with archive.adding(files.PROOF_FILE) as write:
            for day in stamped_days(journal):
                # A switch whose clock is ahead may report a call of the next day.
                if records.count and day >= first_day - 1:
                    stamp = read_stamp(journal, day)
                    for group in take_stamped(stamp, day, records.take):
                        write(msgspec.json.encode(group) + b"\n")
                        responses[day] = stamp.response
            _write_unstamped_records(write, records.list_remaining())
    for day, response in responses.items():
        archive.add(files.records_timestamp_file(day), response)


def _write_receipts(
    archive: _Archive, client: Client, wanted: dict[str, list[int]], stamps: list[RecordsStamp]
) -> None:
    """Write the proofs of some records, which are given as indexes by transaction, and their first time stamps."""
    receipts = {tx_id: client.get(f"/v1/records/{tx_id}/{indexes[0]}/receipt") for tx_id, indexes in wanted.items()}
    first_height = min((receipt["height"] for receipt in receipts.values()), default=1)
    responses = {}
    with archive.adding(files.PROOF_FILE) as write:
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
            write(msgspec.json.encode(proof) + b"\n")
    for size, response in responses.items():
        archive.add(files.records_timestamp_file(size), response)


def _sign(
    archive: _Archive, signer: TransactionSubmitter, endorsements: list[files.Endorsement], titles: dict[str, str]
) -> None:
    manifest = files.Manifest(archive.hashes, signer.key.public_key.hex(), endorsements=endorsements, titles=titles)
    signed = msgspec.json.format(msgspec.json.encode(manifest)) + b"\n"
    archive.add(files.MANIFEST_FILE, signed)
    archive.add(files.SIGNATURE_FILE, signer.key.sign(files.signed_digest(signed)))
