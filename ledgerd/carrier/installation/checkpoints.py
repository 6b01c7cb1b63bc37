"""Reads the latest carrier checkpoint, and compares the books and the manifests with it.

Source: docs/spec/carrier-checkpoints.md.
"""

import sqlite3
import struct
import time
from collections.abc import Callable, Iterable
from contextlib import closing
from hashlib import sha256
from typing import Final

from ledger.codec import decode
from ledger.crypto import PrivateKey
from ledger.errors import LedgerError, StoreDamaged
from ledger.state.anchors import ANCHORS_SINCE, NO_CHECKPOINT, NO_RANGE
from ledger.state_entries import AnchorEntry, CarrierCheckpoint, LogRange
from ledger.util.time_units import DAY_MS
from ledgerd.backup.installation import BOOKS_LOG_FILE
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.carrier.installation.books_confirmation import CONFIRMATION
from ledgerd.carrier.installation.books_log import BooksLog, LogContents, changed_books
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.governance.decisions import RuleChangeRequest, make_decision, submit_signature
from ledgerd.governance.governance import POLL_S, TransactionSubmitter
from ledgerd.remote import Client

NOT_ANCHORED: Final = AnchorEntry(NO_CHECKPOINT, NO_RANGE)
ADOPTION_WAIT_S: Final = 120.0


class BooksBehind(StoreDamaged):
    """The log lacks lines that the chain has anchored, and no person has confirmed that since.

    Attributes:
        from_ms: after this time, entries may be missing.
    """

    def __init__(self, from_ms: int) -> None:
        hint = "Repeat the missing entries, and confirm the books"
        super().__init__("the books lack entries that the chain has anchored", BOOKS_LOG_FILE, hint=hint)
        self.from_ms = from_ms


def read_protocol_version(signer: TransactionSubmitter) -> int:
    """Return the version of a chain. Raises ApiFault."""
    return int(signer.get("/v1/decisions")["protocol"]["version"])


def read_anchor(signer: TransactionSubmitter) -> AnchorEntry:
    """Return what a member has anchored in final blocks. Raises LedgerError."""
    if not signer.get("/v1/head")["final"]["height"]:
        return NOT_ANCHORED
    encoded = signer.get(f"/v1/state?key=anchor/{signer.member_id}")["value_encoded"]
    return NOT_ANCHORED if encoded is None else decode(bytes.fromhex(encoded), AnchorEntry)


def adopt_anchors(carrier: Carrier, read_governance_key: Callable[[], PrivateKey]) -> CarrierCheckpoint:
    """Raise the version of the carrier's chain if necessary, and wait for a checkpoint. Raises LedgerError."""
    with closing(Client(carrier.own_chain.api_url, carrier.read_admin_token())) as client:
        reader = TransactionSubmitter([client], read_key(carrier.own_chain.submit_key, is_dev=False), role="submit")
        if read_protocol_version(reader) < ANCHORS_SINCE:
            signer = TransactionSubmitter([client], read_governance_key())
            request = RuleChangeRequest(ANCHORS_SINCE, "keep", (), after_ms=0, open_ms=DAY_MS)
            submit_signature(signer, make_decision(signer.get("/v1/decisions"), request))
        deadline_s = time.monotonic() + ADOPTION_WAIT_S
        while not (latest := read_anchor(reader).latest).number:
            if time.monotonic() > deadline_s:
                hint = "It continues without this command. The start page shows what stops it"
                raise LedgerError("the service has not recorded a checkpoint yet", hint=hint)
            time.sleep(POLL_S)
        return latest


def next_books_range(log: BooksLog, anchor: AnchorEntry) -> LogRange:
    """Return the range that anchors the log as it is now. Raises BooksChanged, BooksBehind or another LedgerError."""
    contents = log.read()
    anchored = anchor.latest.books
    first = anchor.first_books
    is_continued = _has_range(contents, anchored)
    seals = log.check_seals(contents, anchored.last if is_continued else 0)
    for line, is_valid in seals.items():
        # Only lines that the first checkpoint covers may lack a seal.
        is_earlier = (
            not anchor.latest.number or line < first.last or (line == first.last and _has_range(contents, first))
        )
        if not is_valid and not (is_valid is None and is_earlier):
            raise changed_books(line)
    if is_continued and not seals:
        return anchored
    if not is_continued and not _is_confirmed_since(contents, anchored.time_ms):
        times_ms = [entry.time_ms for entry in contents.entries if entry.kind != "step"]
        raise BooksBehind(max((time_ms for time_ms in times_ms if time_ms < anchored.time_ms), default=0))
    digest = bytes.fromhex(contents.hashes[-1].decode())
    return LogRange(anchored.restarts + (not is_continued), 1, len(contents.hashes), now_ms(), digest)


def _has_range(contents: LogContents, lines: LogRange) -> bool:
    return not lines.last or contents.hashes[lines.last - 1 : lines.last] == (lines.digest.hex().encode(),)


def _is_confirmed_since(contents: LogContents, time_ms: int) -> bool:
    later = (entry for entry in contents.entries if entry.kind == "activity" and entry.time_ms > time_ms)
    activities = (entry.decode(tuple[str, str]) for entry in later)
    return any(subject == "books" and text.startswith(CONFIRMATION) for subject, text in activities)


class NewManifests:
    """Hashes the manifests that follow an anchored range, some at a time, so that the router need not wait."""

    PAGE_ROWS: Final = 2_000

    def __init__(self, anchored: LogRange) -> None:
        self._anchored = anchored
        self._hash = sha256()
        self.range = anchored
        """Covers those that have been read; the anchored range if there are none."""

    def read_page(self, db: sqlite3.Connection) -> bool:
        """Read the next manifests from the router's vault; return whether there may be more. Raises sqlite3.Error."""
        known = self.range
        restarts = self.range.restarts
        after: int | None = known.last
        stored = db.execute("SELECT time_ms FROM manifest WHERE number = ?", [after]).fetchone()
        if known is self._anchored and after and stored != (known.time_ms,):
            query = "SELECT min(number) - 1 FROM manifest WHERE time_ms > ?"
            (after,) = db.execute(query, [known.time_ms]).fetchone()
            restarts = restarts + 1
        query = "SELECT number, time_ms, CAST(body AS BLOB) FROM manifest WHERE number > ? ORDER BY number LIMIT ?"
        if rows := db.execute(query, [after, self.PAGE_ROWS]).fetchall():
            first = rows[0][0] if known is self._anchored else known.first
            last, time_ms, _ = rows[-1]
            self.range = LogRange(restarts, first, last, time_ms, self._add(rows))
        return len(rows) == self.PAGE_ROWS

    def _add(self, rows: Iterable[tuple[int, int, bytes]]) -> bytes:
        for number, time_ms, body in rows:
            self._hash.update(struct.pack(">3q", number, time_ms, len(body)) + body)
        return self._hash.digest()
