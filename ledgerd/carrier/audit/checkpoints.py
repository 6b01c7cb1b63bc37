"""Checks the books, the accounts, the rates and the manifests against the checkpoints on the carrier's chain.

Terms:

- A *checkpoint* is a transaction with a ``LogRange`` for each of two logs: the books, and the router's manifests.
- A line or a manifest is *anchored* once a checkpoint's digest covers it. Any later change then shows.
- A *seal* is a keyed hash at the start of a line of the books. It protects the lines that are not anchored yet, but
  only against someone who lacks the carrier's secret.
- A log *restarts* if it cannot continue its last range, for example after it was restored from an older backup. The
  numbers of the lost items are then used again, so earlier ranges with those numbers can no longer be checked.
- A chain is *adopted* if it began with a protocol version that has no checkpoints.

Source: docs/spec/carrier-checkpoints.md.
"""

import hmac
import re
import sqlite3
import struct
from array import array
from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from hashlib import sha256
from itertools import pairwise
from typing import Final, NamedTuple

import msgspec

from ledger.crypto import tagged_hash
from ledger.errors import StoreDamaged
from ledger.storage.durable_files import is_present
from ledger.util.time_units import DAY_MS
from ledgerd.backup.books_gap import BOOKS_GAP_FILE
from ledgerd.backup.installation import BOOKS_LOG_FILE, SCHEDULE_FILE
from ledgerd.carrier.audit.accounts import Account
from ledgerd.carrier.audit.books import Books
from ledgerd.carrier.audit.chains import FinalTransaction
from ledgerd.carrier.audit.findings import Findings
from ledgerd.carrier.audit.pricing.rates import Schedule
from ledgerd.carrier.audit.sources import CarrierFiles, read_export_info
from ledgerd.carrier.audit.steps import Array
from ledgerd.carrier.audit.units import format_time
from ledgerd.records.vault.key_files import derive_key

ANCHOR_KIND: Final = 19
ANCHORS_SINCE: Final = 4
"""The first version of the protocol that has checkpoints."""
MANIFESTS_KEPT_MS: Final = 400 * DAY_MS
_CONFIRMATION: Final = "Confirmed that the books are complete"
_SEAL: Final = re.compile(rb'\[\{"seal":"([0-9a-f]{64})",')
_DIGEST_BYTES: Final = 32
_PACKED_RANGE: Final = struct.Struct(">5q32s")
_UPLOAD_PREFIX: Final = "upload-"
_NAMED_PREFIXES: Final = ("erased-calls-", "moved-calls-")


class LogRange(Array, frozen=True, gc=False):
    """Some lines of the books, or some manifests."""

    restarts: int
    """How often the log had restarted when the range was written."""
    first: int
    last: int
    """With ``first``, the numbers of the items that ``digest`` covers; 0 before the log's first item."""
    time_ms: int
    """When the service read the last line, or the time of the last manifest."""
    digest: bytes


class _Payload(Array, frozen=True):
    number: int
    previous: bytes
    books: LogRange
    batches: LogRange


class Anchored(NamedTuple):
    """A range, with the first checkpoint that has it."""

    checkpoint: int
    range: LogRange


class Anchoring(msgspec.Struct, frozen=True):
    """From when to when the chain has checkpoints. Times are those of their blocks."""

    checkpoints: int
    first_utc: str
    last_utc: str
    is_adopted: bool
    """The chain had records before it could have checkpoints."""


class _ManifestRanges:
    """The ranges that no later one has superseded. A year can have a million, so they are packed.

    Attributes:
        lost: how many were superseded.
    """

    def __init__(self) -> None:
        self._packed = bytearray()
        self.lost = 0

    def __len__(self) -> int:
        return len(self._packed) // _PACKED_RANGE.size

    def __getitem__(self, index: int) -> Anchored:
        checkpoint, *fields = _PACKED_RANGE.unpack_from(self._packed, index * _PACKED_RANGE.size)
        return Anchored(checkpoint, LogRange(*fields))

    def add(self, checkpoint: int, span: LogRange) -> None:
        """Add a checkpoint's range, and drop those that it supersedes.

        Example. The ranges are 1-10, 11-20 and 21-30. The vault is then restored to manifest 15, and the next range is
        16-18, with one more restart. It supersedes 11-20 and 21-30, whose manifests are partly or wholly lost.
        """
        # A checkpoint without new manifests repeats the previous range.
        if self and self[-1].range == span:
            return
        while self and self[-1].range.restarts < span.restarts and self[-1].range.last >= span.first:
            del self._packed[-_PACKED_RANGE.size :]
            self.lost += 1
        self._packed += _PACKED_RANGE.pack(checkpoint, *msgspec.structs.astuple(span))


class Checkpoints:
    """The checkpoints of a chain. The chain's rules ensure that each extends the previous one.

    Attributes:
        began_ms: no anchored manifest is older.
    """

    def __init__(self) -> None:
        self._digests = bytearray()
        self.books = list[Anchored]()
        self.batches = _ManifestRanges()
        self.began_ms = self._first_ms = self._last_ms = 0
        self._is_adopted = False
        self._heights = array("q")

    def add(self, transaction: FinalTransaction) -> None:
        """Note a transaction if it is a checkpoint."""
        if transaction.kind != ANCHOR_KIND:
            return
        checkpoint = msgspec.msgpack.decode(transaction.items[0], type=_Payload)
        block = transaction.block
        self._digests += tagged_hash("anchor", transaction.items[0])
        self._heights.append(block.height)
        self._first_ms = self._first_ms or block.time_ms
        self._last_ms = block.time_ms
        self._is_adopted = block.chain.genesis.version < ANCHORS_SINCE
        # The manifests of an adopted chain may be of any age.
        self.began_ms = 0 if self._is_adopted else block.chain.genesis.genesis_time_ms
        if checkpoint.books.last and not (self.books and self.books[-1].range == checkpoint.books):
            self.books.append(Anchored(checkpoint.number, checkpoint.books))
        if checkpoint.batches.last:
            self.batches.add(checkpoint.number, checkpoint.batches)

    def digest_of(self, number: int) -> bytes:
        """Return the digest of a checkpoint; empty if there is none. The first has the number 1."""
        return bytes(self._digests[(number - 1) * _DIGEST_BYTES : number * _DIGEST_BYTES]) if number > 0 else b""

    def count_until(self, height: int) -> int:
        """Return the number of the last checkpoint up to a block; 0 if there is none."""
        return bisect_right(self._heights, height)

    def books_at(self, number: int) -> LogRange | None:
        """Return the lines of the books that a checkpoint covers."""
        return next((each.range for each in reversed(self.books) if each.checkpoint <= number), None)

    def describe(self) -> Anchoring | None:
        """Return None if there are no checkpoints."""
        first = format_time(self._first_ms)
        last = format_time(self._last_ms)
        return Anchoring(len(self._heights), first, last, is_adopted=self._is_adopted) if self._heights else None


def check_books(checkpoints: Checkpoints, books: Books, files: CarrierFiles, findings: Findings) -> None:
    """Report lines of the books that differ from their checkpoints, and say which are not anchored."""
    if (anchoring := checkpoints.describe()) is None:
        reason = "the carrier's chain is not anchored" if files.own_chain else "no chain anchors them"
        findings.skip(f"That the books, the rates and the manifests are unchanged: {reason}")
        findings.skip("The payments, notes and fees in those books", *_sum_postings(books, after_line=0))
        # Until a chain anchors them, lines may lack a seal.
        if files.kind != "export":
            sealed = [index for index, line in enumerate(books.lines) if _SEAL.match(line)]
            _check_seals(books, sealed, files, findings)
        return
    if anchoring.is_adopted:
        findings.skip(f"Changes of the books, rates and manifests before they were anchored at {anchoring.first_utc}")
    _check_restarts(checkpoints.books, books, findings)
    anchored_lines = 0
    for number, span in checkpoints.books:
        # Ranges from before the last restart may cover lines that were lost. ``_check_restarts`` reports that.
        if span.restarts < checkpoints.books[-1].range.restarts:
            continue
        if span.last > len(books.hashes):
            _report_short_books(files, number, span, len(books.hashes), findings)
            return
        if books.hashes[span.last - 1] != span.digest.hex():
            lines = (
                f"line {span.last}" if span.last == anchored_lines + 1 else f"lines {anchored_lines + 1} to {span.last}"
            )
            findings.fail("checkpoints", f"{BOOKS_LOG_FILE}, {lines}", f"changed since checkpoint {number}")
            return
        anchored_lines = span.last
    what = f"That the last lines of {BOOKS_LOG_FILE} are unchanged; no checkpoint covers them yet"
    findings.skip(what, len(books.lines) - anchored_lines)
    what = "The payments, notes, fees and reversals in those lines, which the balances include"
    findings.skip(what, *_sum_postings(books, after_line=anchored_lines))
    for entry, period in books.periods().values():
        if entry.line > anchored_lines and period.superseded_day is not None:
            findings.skip("The periods that those lines take out of the balances", 1, period.turnover)
    _check_seals(books, range(anchored_lines, len(books.lines)), files, findings)


def _sum_postings(books: Books, *, after_line: int) -> tuple[int, Counter[str]]:
    """Return the number of the later entries that change a balance, and their amounts by currency."""
    reversed_ids = {reversal.entry_id for entry, reversal in books.reversals() if entry.line > after_line}
    postings = [each for entry, each in books.postings() if entry.line > after_line or each.id in reversed_ids]
    amounts = Counter[str]()
    for posting in postings:
        amounts[posting.currency] += abs(posting.amount)
    return len(postings), amounts


def _report_short_books(files: CarrierFiles, number: int, span: LogRange, lines: int, findings: Findings) -> None:
    if files.kind == "backup" or is_present(files.root / BOOKS_GAP_FILE):
        findings.withhold_verdict(
            f"{BOOKS_LOG_FILE} ends before checkpoint {number}, as it does if the books change during a backup. Audit "
            "a later backup"
        )
    else:
        what = f"lines that checkpoint {number} covers are missing"
        findings.fail("checkpoints", BOOKS_LOG_FILE, what, expected=f"{span.last} lines", actual=lines)


def _check_restarts(ranges: Sequence[Anchored], books: Books, findings: Findings) -> None:
    """Books may depart from their checkpoints only after a person has confirmed them."""
    confirmed_ms = [
        entry.time_ms
        for entry in books.of_kind("activity")
        if entry.decode(tuple[str, str])[1].startswith(_CONFIRMATION)
    ]
    for before, after in pairwise(ranges):
        if after.range.restarts == before.range.restarts:
            continue
        if max(confirmed_ms, default=0) < before.range.time_ms:
            what = f"checkpoint {after.checkpoint} starts the books again, but they have no confirmation"
            findings.fail("checkpoints", BOOKS_LOG_FILE, what)
        findings.skip(f"Lines of the books that were lost and confirmed before {format_time(after.range.time_ms)}")


def _check_seals(books: Books, indexes: Sequence[int], files: CarrierFiles, findings: Findings) -> None:
    """Check lines that no checkpoint covers, which anyone could otherwise have added or changed."""
    if files.kind == "export":
        line = read_export_info(files.root).last_unsealed_line
        line = line if line - 1 in indexes else 0
    else:
        line = next(find_unsealed_lines(books, indexes, files), 0) if indexes else 0
    if line:
        findings.fail("checkpoints", f"{BOOKS_LOG_FILE}, line {line}", "the line was added or changed without the key")


def find_unsealed_lines(books: Books, indexes: Iterable[int], files: CarrierFiles) -> Iterator[int]:
    """Yield the numbers of those of some lines that lack a valid seal. Raises StoreDamaged."""
    key = derive_key(files.read_secret(), "books")
    for index in indexes:
        line = books.lines[index]
        seal = _SEAL.match(line)
        previous = books.hashes[index - 1] if index else ""
        if (
            not seal
            or seal[1].decode() != hmac.digest(key, previous.encode() + b"[{" + line[seal.end() :], "sha256").hex()
        ):
            yield index + 1


def check_batches(checkpoints: Checkpoints, db: sqlite3.Connection | None, end_ms: int, findings: Findings) -> None:
    """Report manifests that differ from their checkpoints. end_ms: the time of the chain's last block."""
    ranges = checkpoints.batches
    count = len(checkpoints.batches)
    findings.skip("Checkpoints of manifests that were lost with the router's vault", ranges.lost)
    lowest_stored = db.execute("SELECT min(number) FROM manifest").fetchone()[0] if db else 0

    # The vault may be behind the chain. Leave out the latest ranges, back to one whose last manifest it has. The time
    # must match too, because a restored vault gives the same numbers to other manifests.
    is_stored = "SELECT 1 FROM manifest WHERE number = ? AND time_ms = ?"
    while count:
        latest = ranges[count - 1].range
        if db and db.execute(is_stored, [latest.last, latest.time_ms]).fetchone():
            break
        what = "The latest batches of rows, because the router's vault is older or its manifests were deleted"
        findings.skip(what, 1)
        count -= 1
    if db is None:
        return

    # Hash each remaining range again, unless it has expired. Manifests expire oldest first, and those of a range are no
    # older than the end of the range before it. If that is too recent, missing manifests were removed, and fail.
    expiry_ms = end_ms - MANIFESTS_KEPT_MS + DAY_MS
    previous_ms = checkpoints.began_ms
    for number, span in map(ranges.__getitem__, range(count)):
        where = f"manifests {span.first} to {span.last}"
        lacks_first_manifest = span.first < lowest_stored
        may_have_expired = previous_ms <= expiry_ms
        if lacks_first_manifest and may_have_expired:
            findings.skip("Checkpoints of manifests that have expired", 1)
        elif _hash_manifests(db, span) != span.digest:
            findings.fail("checkpoints", where, f"changed or removed since checkpoint {number}")
        previous_ms = span.time_ms


def _hash_manifests(db: sqlite3.Connection, span: LogRange) -> bytes:
    digest = sha256()
    query = "SELECT number, time_ms, CAST(body AS BLOB) FROM manifest WHERE number BETWEEN ? AND ? ORDER BY number"
    for number, time_ms, body in db.execute(query, [span.first, span.last]):
        digest.update(b"".join(value.to_bytes(8, signed=True) for value in (number, time_ms, len(body))) + body)
    return digest.digest()


class _Hashing:
    """A file that only hashes what is written to it."""

    def __init__(self) -> None:
        self.digest = sha256()

    def write(self, data: bytes) -> None:
        self.digest.update(data)


def check_named_data(account: Account, schedule: Schedule, findings: Findings) -> None:
    """Report the rates and files that differ from the hashes in an account's steps. Raises StoreDamaged."""
    uploads = _hash_uploads(account, schedule)
    named = set[str]()
    for number, step in account.numbered():
        for name, digest in (step.digests or {}).items():
            named.add(name)
            if name.startswith(_UPLOAD_PREFIX):
                where = f"{SCHEDULE_FILE}, {name.replace('-', ' ')}"
                actual = uploads.get(name, sha256().hexdigest())
            else:
                account.copy(name, hashing := _Hashing())
                where = name
                actual = hashing.digest.hexdigest()
            if actual != digest:
                findings.fail("accounts", f"account {account.partner}, {where}", f"changed since step {number}")
    counted = {f"{_UPLOAD_PREFIX}{upload.number}" for upload in schedule.steps[: account.rate_steps()]}
    stored = {name for prefix in _NAMED_PREFIXES for name in account.names(prefix)}
    findings.skip(
        "That rate uploads and files are unchanged, if no step has their hash", len((counted | stored) - named)
    )


def _hash_uploads(account: Account, schedule: Schedule) -> dict[str, str]:
    """Return the hash of each upload's rows, by name. Raises StoreDamaged if a row belongs to none.

    A row has the rates of one prefix (``stated``) in one series of decks. It applies from ``first_upload`` onwards in
    ``current_code``, and until ``last_upload`` in ``earlier_code``. An upload's hash covers a ``+`` line for each row
    with rates that it added, and then a ``-`` line for each row that it ended. Later uploads change neither.

    Example. Upload 1 gives prefix 49 of series S the rates OLD, and upload 2 replaces them with NEW::

        table         first_upload  last_upload  in upload 1  in upload 2
        earlier_code  1             1            +S,49,OLD    -S,49,1
        current_code  2                                       +S,49,NEW
    """
    # Both queries return the number of an upload, and one of its lines.
    added = """SELECT first_upload, '+' || series || ',' || prefix || ',' || stated FROM (
            SELECT series, prefix, first_upload, stated FROM current_code
            UNION ALL SELECT series, prefix, first_upload, stated FROM earlier_code
        ) WHERE stated <> '[]' ORDER BY series, prefix"""
    ended = """SELECT last_upload + 1, '-' || series || ',' || prefix || ',' || first_upload FROM earlier_code
        ORDER BY series, prefix"""
    hashes = defaultdict[int, _Hashing](_Hashing)
    for query in (added, ended):
        for upload, line in schedule.db.execute(query):
            hashes[upload].write(f"{line}\n".encode())
    if stray := next(_find_stray_rows(schedule), None):
        raise StoreDamaged(f"the rates of prefix {stray} belong to no upload", where=str(account.path / SCHEDULE_FILE))
    return {f"{_UPLOAD_PREFIX}{upload}": hashing.digest.hexdigest() for upload, hashing in hashes.items()}


def _find_stray_rows(schedule: Schedule) -> Iterator[str]:
    """Yield the prefix of each row that could change a price without changing the hash of a stored upload.

    Such a row was added or ended by an upload that does not exist, or has ended without a current row to succeed it.
    """
    query = """SELECT prefix FROM current_code WHERE first_upload NOT BETWEEN 1 AND :last
        UNION ALL SELECT prefix FROM earlier_code AS earlier
        WHERE first_upload NOT BETWEEN 1 AND :last OR last_upload + 1 NOT BETWEEN 1 AND :last OR NOT EXISTS (
            SELECT 1 FROM current_code
            WHERE series = earlier.series AND prefix = earlier.prefix AND first_upload > earlier.last_upload)"""
    last = max((upload.number for upload in schedule.steps), default=0)
    return (str(prefix) for (prefix,) in schedule.db.execute(query, {"last": last}))
