"""Compares the carrier's files with evidence that was kept elsewhere. Only that binds the holder of the keys.

Source: docs/audit/carrier-audit.md, "Evidence".
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple
from zipfile import ZipFile, is_zipfile

import msgspec

from ledger import merkle
from ledger.block import SealedHeader, block_id_of
from ledger.codec import decode
from ledger.errors import ConfigError, LedgerError, StoreError
from ledger.genesis import chain_id_of
from ledgerd.audit.light.client import checkpoint_from_json
from ledgerd.audit.statements.timestamp_responses import decode_response
from ledgerd.audit.statements.timestamps import verify_timestamp
from ledgerd.audit.statements.verify import ARCHIVE_ERRORS, verify_statement
from ledgerd.backup.installation import BOOKS_LOG_FILE
from ledgerd.carrier.audit.books import Books
from ledgerd.carrier.audit.chains import ChainSummary, FinalBlock
from ledgerd.carrier.audit.checkpoints import Checkpoints
from ledgerd.carrier.audit.findings import Findings
from ledgerd.carrier.audit.sources import CarrierFiles
from ledgerd.carrier.audit.statement_files import StoredStatement
from ledgerd.carrier.audit.units import format_time

if TYPE_CHECKING:
    from cryptography.x509 import Certificate

STAMPS_DIRECTORY: Final = "time-stamps"
FILE_BYTES_MAX: Final = 64 << 20


class BooksHead(msgspec.Struct, frozen=True):
    """The number of lines in the books, and the hash of the last one."""

    lines: int
    sha256: str


class Confirmation(msgspec.Struct, frozen=True):
    """What a piece of evidence shows to be unchanged."""

    file: str
    confirms: str


class _Block(msgspec.Struct, frozen=True):
    """A block, as the report of either audit names it."""

    chain_id: str
    height: int
    head_id: str
    members: list[str] = []


class _Report(msgspec.Struct, frozen=True):
    chains: list[_Block]
    books: BooksHead | None = None


class _DailyStamp(msgspec.Struct, frozen=True):
    checkpoint: int
    digest: bytes
    records: bytes
    response: bytes

    @property
    def message(self) -> bytes:
        return merkle.node_hash(*sorted((self.digest, self.records)))


class _KeptStatement(NamedTuple):
    issuer: str
    recipient: str
    number: int
    sha256: str


class _Response(NamedTuple):
    data: bytes
    imprint: bytes


_Item = _Report | _DailyStamp | _KeptStatement | _Response


def _read_item(path: Path) -> _Item:
    """Recognise a file by its contents. Raises ConfigError, StoreError, OSError."""
    if is_zipfile(path):
        return _read_statement(path)
    with path.open("rb") as file:
        data = file.read(FILE_BYTES_MAX)
    readers = (
        lambda: msgspec.json.decode(data, type=_Report),
        lambda: _Report([msgspec.json.decode(data, type=_Block)]),
        lambda: msgspec.json.decode(data, type=_DailyStamp),
        lambda: _read_light_checkpoint(data),
        lambda: _Response(data, decode_response(data).tst_info.message_imprint.message),
    )
    for read in readers:
        try:
            return read()
        except ValueError, LedgerError:
            continue
    expected = "the JSON report of an audit, a checkpoint, a statement or a time stamp"
    raise ConfigError("unrecognised evidence", where=str(path), expected=expected)


def _read_light_checkpoint(data: bytes) -> _Report:
    checkpoint = checkpoint_from_json(data)
    header = checkpoint.final.header
    return _Report([_Block(checkpoint.chain_id.hex(), header.height, block_id_of(header).hex())])


def _read_statement(path: Path) -> _KeptStatement:
    try:
        with ZipFile(path) as archive:
            facts = verify_statement(archive).facts
    except StoreError:
        raise
    except (LedgerError, *ARCHIVE_ERRORS) as error:
        raise ConfigError("the statement is invalid", where=str(path), actual=str(error)) from None
    if (statement := facts.statement) is None:
        raise ConfigError("a statement of release 1.2.0 is not signed, and cannot serve as evidence", where=str(path))
    return _KeptStatement(statement.issuer, statement.recipient, statement.number, facts.sha256)


@dataclass(frozen=True)
class AuditedHistory:
    """What evidence is compared with."""

    files: CarrierFiles
    chains: Sequence[ChainSummary]
    checkpoints: Checkpoints
    books: Books | None
    statements: Sequence[StoredStatement]

    def verify_books(self, lines: int, line_hash: str) -> None:
        """Raise LedgerError unless the books begin with some lines."""
        if self.books is None:
            raise LedgerError(f"{BOOKS_LOG_FILE} cannot be compared with it")
        self.books.verify_unchanged(lines, line_hash)

    def verify_anchored(self, checkpoint: int) -> None:
        """Raise LedgerError unless the books are those of a checkpoint, even if they were started again later."""
        if (span := self.checkpoints.books_at(checkpoint)) is not None:
            self.verify_books(span.last, span.digest.hex())


class Evidence:
    """The files that the auditor has supplied."""

    def __init__(self, paths: Sequence[Path], authorities: Sequence[Certificate]) -> None:
        """authorities: the root certificates for time stamps. Raises ConfigError, StoreError, OSError."""
        self._items = {str(path): _read_item(path) for path in paths}
        self._authorities = authorities
        self._heights = defaultdict[str, set[int]](set)
        self._blocks = dict[tuple[str, int], tuple[str, int]]()
        """The ID and the time of each wanted block that a chain has."""
        for name, item in self._items.items():
            for block in item.chains if isinstance(item, _Report) else ():
                self._heights[block.chain_id].add(block.height)
            if isinstance(item, _Response) and not authorities:
                raise ConfigError(
                    "a time stamp needs the certificate of its authority", name, hint="Use --timestamp-ca"
                )
        self._wanted = set[int]().union(*self._heights.values())

    def note_block(self, block: FinalBlock) -> None:
        """Remember a valid block if the evidence names its height."""
        if block.height in self._wanted:
            block_id = block_id_of(decode(block.raw.sealed, SealedHeader).header)
            self._blocks[chain_id_of(block.chain.genesis).hex(), block.height] = block_id.hex(), block.time_ms

    def compare(self, history: AuditedHistory, findings: Findings) -> list[Confirmation]:
        """Return what the evidence confirms, and report whatever contradicts it."""
        stored = _read_stored_stamps(history.files, findings)
        items = dict(self._items)
        if self._authorities:
            items |= stored
            if not any(isinstance(item, _DailyStamp | _Response) for item in items.values()):
                findings.skip("Time stamps, of which the source and the evidence have none")
        elif stored:
            findings.skip("The stored time stamps; --timestamp-ca verifies them", len(stored))
        confirmed = {}
        for name, item in items.items():
            try:
                confirmed[name] = list(self._confirm(item, history, stored, findings))
            except LedgerError as error:
                findings.fail("evidence", name, error.what, expected=error.expected, actual=error.actual)
        # The latest stored time stamp covers all that the earlier ones do.
        superseded = [name for name in stored if name in confirmed and name not in self._items][:-1]
        return [Confirmation(name, text) for name in confirmed if name not in superseded for text in confirmed[name]]

    def _confirm(
        self, item: _Item, history: AuditedHistory, stored: Mapping[str, _DailyStamp], findings: Findings
    ) -> Iterator[str]:
        """Yield what one item confirms. Raises LedgerError if the history contradicts it."""
        if isinstance(item, _Report):
            yield from self._confirm_report(item, history, findings)
        elif isinstance(item, _DailyStamp):
            yield self._confirm_checkpoint(item, history)
        elif isinstance(item, _KeptStatement):
            yield _confirm_statement(item, history)
        elif stamp := next((each for each in stored.values() if sha256(each.message).digest() == item.imprint), None):
            yield self._confirm_checkpoint(msgspec.structs.replace(stamp, response=item.data), history)
        elif statement := next((each for each in history.statements if each.sha256 == item.imprint.hex()), None):
            contents = statement.account.read(statement.name_of("statement"))
            time_ms = verify_timestamp(item.data, contents, self._authorities, "")
            yield f"{_describe_statements(statement)}, as they were at {format_time(time_ms)} UTC"
        else:
            raise LedgerError("the time stamp is for none of the stored statements and checkpoints")

    def _confirm_report(self, report: _Report, history: AuditedHistory, findings: Findings) -> Iterator[str]:
        names = {chain.chain_id: chain.name for chain in history.chains}
        for block in report.chains:
            if block.chain_id not in names and len(block.members) > 1:
                findings.skip("Chains with partners that the evidence names, but that are not among the files", 1)
            elif block.chain_id not in names:
                raise LedgerError("its chain is missing, invalid or was replaced", expected=block.chain_id)
            elif block.height:
                block_id, time_ms = self._blocks.get((block.chain_id, block.height), ("no such block", 0))
                if block_id != block.head_id:
                    what = f"chain {names[block.chain_id]} was rewritten or cut off at or before block {block.height}"
                    raise LedgerError(what, expected=block.head_id, actual=block_id)
                if history.files.own_chain and names[block.chain_id] == history.files.own_chain.name:
                    history.verify_anchored(history.checkpoints.count_until(block.height))
                yield f"chain {names[block.chain_id]} and what it anchors, up to {format_time(time_ms)} UTC"
        if report.books is not None and (lines := report.books.lines):
            history.verify_books(lines, report.books.sha256)
            yield f"the first {lines:,} lines of {BOOKS_LOG_FILE}, with the steps that they name"

    def _confirm_checkpoint(self, stamp: _DailyStamp, history: AuditedHistory) -> str:
        if not stamp.digest or history.checkpoints.digest_of(stamp.checkpoint) != stamp.digest:
            raise LedgerError(f"the carrier's chain lacks checkpoint {stamp.checkpoint}, or has another one")
        history.verify_anchored(stamp.checkpoint)
        text = f"the books, rates and statements up to checkpoint {stamp.checkpoint}"
        if not self._authorities:
            return text
        time_ms = verify_timestamp(stamp.response, stamp.message, self._authorities, "")
        return f"{text}, as they were at {format_time(time_ms)} UTC"


def _confirm_statement(kept: _KeptStatement, history: AuditedHistory) -> str:
    for statement in history.statements:
        account = statement.account
        if (account.carrier, account.partner, statement.closed.number) == kept[:3]:
            if statement.sha256 != kept.sha256:
                raise LedgerError(f"{statement.title} was replaced by another version")
            return _describe_statements(statement)
    raise LedgerError(f"statement {kept.number} from {kept.issuer} to {kept.recipient} is missing")


def _describe_statements(statement: StoredStatement) -> str:
    return f"the statements for {statement.account.partner} up to number {statement.closed.number}"


def _read_stored_stamps(files: CarrierFiles, findings: Findings) -> dict[str, _DailyStamp]:
    """Return the daily time stamps in the carrier's directory, the earliest first."""
    stamps = {}
    for path in sorted((files.own_chain.settlement / STAMPS_DIRECTORY).glob("*.json")) if files.own_chain else ():
        try:
            stamps[files.name_of(path)] = msgspec.json.decode(path.read_bytes(), type=_DailyStamp)
        except ValueError:
            findings.fail("evidence", files.name_of(path), "the time stamp cannot be read")
    return stamps
