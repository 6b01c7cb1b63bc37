"""Obtains RFC 3161 time stamps for the records and statements of an account that is based on our records alone.

Source: docs/settle/own-statements.md, "Time stamps".
"""

import secrets
from collections import Counter
from collections.abc import Mapping
from contextlib import closing
from http import HTTPStatus
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import msgspec

from ledger.errors import ConfigError, LedgerError
from ledger.merkle import HASH_BYTES
from ledger.state.anchors import checkpoint_digest
from ledger.storage.durable_files import is_present
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.audit.statements.record_tree import follow_path
from ledgerd.audit.statements.timestamp_responses import decode_response
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.rereading import reread_height
from ledgerd.carrier.billing.member_client import MemberClient, create_folder
from ledgerd.carrier.billing.statements.closed_files import closed_digests, read_closed_statement
from ledgerd.carrier.billing.statements.stamped_records import (
    AccountStamp,
    build_tree,
    group_root,
    join_accounts,
    read_new_groups,
    read_stamp,
    stamped_days,
    store_stamp,
)
from ledgerd.carrier.installation.checkpoints import read_anchor
from ledgerd.client.blocking_http import BlockingHttp
from ledgerd.client.errors import NoAnswer, WrongArgument
from ledgerd.client.node_requests import Request
from ledgerd.client.nodes import base_url
from ledgerd.records.vault.reference_secrets import replace_private_file
from ledgerd.remote import Client

RETRY_DELAY_MS: Final = 5 * MINUTE_MS
FAILURES_FOR_TASK: Final = 3
STAMPS_FOLDER: Final = "time-stamps"
TIMEOUT_S: Final = 20.0
RESPONSE_BYTES_MAX: Final = 65_536
_QUERY_TYPE: Final = "application/timestamp-query"
_REPLY_TYPE: Final = "application/timestamp-reply"
_RECORDS_PREFIX: Final = "timestamp-day-"
_STATEMENT_PREFIX: Final = "timestamp-statement-"


class RecordsStamp(msgspec.Struct, frozen=True):
    """The time stamp of the Merkle root of the chain's first ``size`` blocks, for statements of format 2."""

    size: int
    root: bytes
    response: bytes


class TimestampAuthority:
    """A server that issues time stamps. It receives only a hash and a random nonce."""

    def __init__(self, url: str, where: str) -> None:
        """Raises ConfigError. where: the setting that has the URL."""
        try:
            parts = urlsplit(url)
            self._server = base_url(f"{parts.scheme}://{parts.netloc}")
            self._path = Request((parts.path or "/") + (f"?{parts.query}" if parts.query else "")).path
        except ValueError, WrongArgument:
            raise ConfigError("invalid URL", where=where, expected="e.g. https://tsa.example.net/tsr") from None

    def stamp(self, message: bytes) -> bytes:
        """Return the authority's response for a message. Its signature is the recipient's to check.

        Raises LedgerError.
        """
        from rfc3161_client import HashAlgorithm, PKIStatus, TimestampRequestBuilder

        query = TimestampRequestBuilder().data(message).hash_algorithm(HashAlgorithm.SHA256).build()
        body = self._post(query.as_bytes())
        try:
            response = decode_response(body)
            if response.status != PKIStatus.GRANTED:
                raise self._error("refused the request", " ".join(response.status_string))
            stamped = response.tst_info.message_imprint.message, response.tst_info.nonce
        except ValueError as error:
            raise self._error("sent an invalid response", str(error)) from None
        if stamped != (query.message_imprint.message, query.nonce):
            raise self._error("sent an invalid response", "the hash or nonce of another request")
        return body

    def _post(self, query: bytes) -> bytes:
        request = Request(self._path, query, content_type=_QUERY_TYPE, accept=_REPLY_TYPE, bytes_max=RESPONSE_BYTES_MAX)
        try:
            with closing(BlockingHttp("", timeout_s=TIMEOUT_S)) as connection:
                answer = connection.ask(self._server, request)
        except NoAnswer as error:
            raise self._error("is not responding", error.reason) from None
        if answer.status != HTTPStatus.OK:
            raise self._error("refused the request", f"status {answer.status}")
        return answer.body

    def _error(self, what: str, actual: str) -> LedgerError:
        return LedgerError(f"the time-stamping authority {what}", where=self._server, actual=actual)


class CheckpointStamp(msgspec.Struct, frozen=True):
    """A day's time stamp, with what leads to it from a carrier checkpoint."""

    checkpoint: int
    digest: bytes
    records: bytes
    response: bytes


class Timestamper:
    """Stamps each statement once, and the new records and the latest checkpoint once per day in UTC.

    Nothing else waits for it.

    Attributes:
        failure: why the last attempts have failed, once several have in a row.
    """

    def __init__(self, authority: TimestampAuthority, tables: DatabaseReader, client: MemberClient) -> None:
        self._authority = authority
        self._tables = tables
        self._client = client
        self._retry_at_ms = self._stamped_day = self._failures = 0
        self._statements_done = Counter[str]()
        self.failure = ""

    def stamp_due(self, journals: Mapping[str, OwnJournal]) -> None:
        """Obtain the time stamps that are missing. Raises LedgerError, and then does nothing for some minutes.

        journals: by partner.
        """
        if steady_ms() < self._retry_at_ms:
            return
        self._retry_at_ms = steady_ms() + RETRY_DELAY_MS
        try:
            self._stamp_due(journals)
        except LedgerError as error:
            self._failures += 1
            self.failure = error.what if self._failures >= FAILURES_FOR_TASK else ""
            raise
        self._retry_at_ms = 0
        self._failures = 0
        self.failure = ""

    def _stamp_due(self, journals: Mapping[str, OwnJournal]) -> None:
        if journals and (today := now_ms() // DAY_MS) != self._stamped_day:
            with self._tables.snapshot() as tables:
                if reread_height(tables) is None:
                    self._stamp_records(tables, journals, today)
                    self._stamped_day = today
        for partner, journal in journals.items():
            for digest in closed_digests(journal)[self._statements_done[partner] :]:
                closed = read_closed_statement(journal, digest)
                if closed and not read_statement_stamp(journal, digest):
                    journal.write_file(_STATEMENT_PREFIX + digest, self._authority.stamp(closed))
                self._statements_done[partner] += 1

    def _stamp_records(self, tables: DatabaseReader, journals: Mapping[str, OwnJournal], today: int) -> None:
        after_ms = dict[str, int]()
        roots = dict[str, bytes]()
        for partner, journal in journals.items():
            last_day = max((day for day in stamped_days(journal) if day <= today), default=0)
            if last_day < today:
                after_ms[partner] = read_stamp(journal, last_day).until_ms if last_day else 0
                if group_roots := [group_root(*group) for group in read_new_groups(tables, partner, after_ms[partner])]:
                    roots[partner], _ = build_tree(group_roots)
        checkpoint = read_anchor(self._client.signer).latest
        file = self._client.folder / STAMPS_FOLDER / f"{today}.json"
        digest = checkpoint_digest(checkpoint)
        is_checkpoint_due = (
            checkpoint.number > 0 and not is_present(file) and digest != _last_stamped_digest(file.parent)
        )
        if not roots and not is_checkpoint_due:
            return
        root, paths = join_accounts(list(roots.values())) if roots else (secrets.token_bytes(HASH_BYTES), [])
        last_step = [digest] if checkpoint.number else []
        response = self._authority.stamp(follow_path(root, last_step))
        until_ms = tables.read_position().time_ms
        if checkpoint.number and not is_present(file):
            create_folder(file.parent)
            replace_private_file(file, msgspec.json.encode(CheckpointStamp(checkpoint.number, digest, root, response)))
        for partner, path in zip(roots, paths, strict=True):
            # The leaves are read again, so that only one account's are in memory.
            groups, routes = map(list, zip(*read_new_groups(tables, partner, after_ms[partner]), strict=True))
            store_stamp(journals[partner], today, AccountStamp(until_ms, groups, [*path, *last_step], response, routes))


def _last_stamped_digest(folder: Path) -> bytes | None:
    try:
        return msgspec.json.decode(max(folder.glob("?????.json")).read_bytes(), type=CheckpointStamp).digest
    except OSError, ValueError, msgspec.DecodeError:
        return None


def _read_history_root(client: Client, size: int) -> bytes:
    (sealed,) = client.get(f"/v1/light/headers?from={size}&count=1")["headers"]
    return bytes.fromhex(sealed["header"]["history_root"])


def read_statement_stamp(journal: OwnJournal, digest: str) -> bytes | None:
    """Return the time stamp of a statement, if it has one. Raises StoreError."""
    name = _STATEMENT_PREFIX + digest
    return journal.read_file(name) if is_present(journal.path / name) else None


def read_records_stamps(journal: OwnJournal, client: Client) -> list[RecordsStamp]:
    """Return the daily time stamps, the earliest first, without any of blocks that a restore lost.

    Raises LedgerError.
    """
    names = sorted(path.name for path in journal.path.glob(_RECORDS_PREFIX + "?????"))
    stamps = (msgspec.msgpack.decode(journal.read_file(name), type=RecordsStamp) for name in names)
    final_height = client.get("/v1/head")["final"]["height"]
    final = sorted((stamp for stamp in stamps if stamp.size <= final_height), key=lambda stamp: stamp.size)
    return [stamp for stamp in final if stamp.root == _read_history_root(client, stamp.size)]
