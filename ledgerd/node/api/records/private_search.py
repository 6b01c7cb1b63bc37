"""Endpoint ``POST /v1/records/find``: finds the member's own records by phone number or Call-ID.

Only the vault has phone numbers and Call-IDs, so a token with the role private is needed. They are sent in the body,
because URLs are written to logs.

Source: docs/settle/records.md, "By number or Call-ID".
"""

import asyncio
import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache
from itertools import batched, islice
from typing import Final

from aiohttp import web

from ledger.cdr import CallRecord, LinkedRecord, read_record, record_key_of
from ledger.errors import EncodingError, FieldError, LedgerError
from ledger.readable_json import parse_json
from ledger.transaction import Transaction
from ledgerd.base.http.request_bodies import read_body
from ledgerd.base.runtime.spelling import check_names
from ledgerd.base.schemas.records import FindRequest, OwnRecords
from ledgerd.base.tables.sql import bind_sql
from ledgerd.cdr.numbers import normalize_party
from ledgerd.node.api import views
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.chain.endpoints import record_document
from ledgerd.node.api.context import CONTEXT, VIEWED_PARTNER
from ledgerd.node.api.records.counted_records import find_counted
from ledgerd.node.api.records.filters import FOREVER_MS, TIME_MS_MAX, Filters, is_one_of, read_time_ms
from ledgerd.node.api.records.own_fields import require_vault
from ledgerd.node.api.records.record_endpoints import QUERIES, TABLE, filters_of
from ledgerd.node.api.records.search_pages import ORDERS, first_keys, read_rows
from ledgerd.node.api.records.table.record_table import RecordTable
from ledgerd.records.partners.account_tags import account_tag
from ledgerd.records.vault.key_files import month_of
from ledgerd.records.vault.stored_spellings import calls_of_party
from ledgerd.records.vault.vault import NumberedRecord, Vault
from ledgerd.records.vault.void_transactions import read_setup_time

BODY_BYTES_MAX: Final = 16 * 1024
SEARCH_BODY: Final = web.RequestKey("search body", bytes)
"""Kept with a request, so that a service can repeat the search on another chain."""
FOUND_MAX: Final = 50
"""Maximum number of records in a response; the newest are chosen."""
CALLS_MAX: Final = 10_000
"""Maximum number of calls that are decrypted to compare their Call-ID, which takes a second or two."""
CALL_SPAN_MS: Final = 600_000
"""Maximum time between the setups of records with the same Call-ID.

Once a record is found, calls that were set up longer than this before it are not searched."""
KEY_BATCH_SIZE: Final = 500
_WILDCARD: Final = re.compile(r"[*%?^$\[\]…]|\.\.\.")
_NUMBER_PATTERN: Final = re.compile(rf"{_WILDCARD.pattern}|^[^@]*[0-9 ]([xX_]+|[.!])\s*$|^_")
"""Also matches the wildcards of dial plans, as in ``+4420XXXX`` and ``_44.``."""


@dataclass(frozen=True, slots=True)
class RecordSearch:
    """The terms of a search: a phone number as the vault stores it, or a Call-ID, and a range of setup times."""

    party: str
    call_id: bytes
    from_ms: int
    until_ms: int
    pattern_field: str = ""
    """The field whose text looks like a pattern, if any does."""


async def post_find(request: web.Request) -> OwnRecords:
    """Return the latest records for a phone number or Call-ID, with their status and private parts."""
    context = request.app[CONTEXT]
    vault = require_vault(request).vault
    request[SEARCH_BODY] = body = request.get(SEARCH_BODY) or await read_body(
        request, content_type="application/json", bytes_max=BODY_BYTES_MAX
    )
    region = context.parts.profile.region if context.parts.profile is not None else ""
    criteria = parse_search(parse_json(body), region)
    await request.app[QUERIES].catch_up()
    search = _SearchRun(context.node, vault, request.app[TABLE], region, request.get(VIEWED_PARTNER, ""))
    found = search.find(criteria)
    matching = search.filter(found, filters_of(request)) if request.query else (each[:2] for each in found)
    positions = await asyncio.to_thread(lambda: list(islice(matching, FOUND_MAX + 1)))
    if not search.has_found and search.looked_back_to_ms is None:
        refuse_pattern(criteria)
    records = [await record_document(context, *position, is_private=True) for position in positions[:FOUND_MAX]]
    looked_back_to_ms = search.looked_back_to_ms
    has_more = len(positions) > FOUND_MAX or looked_back_to_ms is not None
    return OwnRecords(records=records, has_more=has_more, looked_back_to_ms=looked_back_to_ms)


def parse_search(document: object, region: str) -> RecordSearch:
    """Return the search that a body describes. Raises EncodingError, which quotes neither number nor Call-ID.

    region: the country of national numbers.
    """
    if not isinstance(document, dict):
        raise EncodingError("the body must be a JSON object", expected='e.g. {"number": "+44 20 7183 8750"}')
    check_names(list(document), FindRequest.__struct_encode_fields__)
    for name, value in document.items():
        if not isinstance(value, str) or not value.strip():
            raise FieldError("must be a non-empty string", where=name)
    terms = FindRequest(**{"since" if name == "from" else name: value for name, value in document.items()})
    number = terms.number
    call_id = terms.call_id.strip()
    if not (number or call_id):
        raise FieldError("a number or a call_id is required", where="number")
    from_ms = read_time_ms("from", terms.since) if terms.since else 0
    until_ms = read_time_ms("until", terms.until) if terms.until else FOREVER_MS
    if from_ms >= until_ms:
        raise FieldError(
            "invalid period",
            where="until",
            expected=f"a time after {terms.since or '1970-01-01'}",
        )
    party = normalize_party(number.strip(), region)
    pattern_field = "number" if _NUMBER_PATTERN.search(number) else "call_id" if _WILDCARD.search(call_id) else ""
    return RecordSearch(party, call_id.encode("utf-8", "surrogatepass"), from_ms, until_ms, pattern_field)


def refuse_pattern(search: RecordSearch) -> None:
    """Raise FieldError if a search that found nothing was meant as a pattern. Real calls have such signs too."""
    if search.pattern_field:
        hint = (
            "Give it in full, without wildcards. The vault stores only keyed hashes, which cannot be searched in part"
        )
        raise FieldError("patterns are not supported", where=search.pattern_field, hint=hint)


class _SearchRun:
    """A search through vault and table, to be run in a thread.

    Attributes:
        looked_back_to_ms: calls set up before this time were not searched, because there were too many; None if all
            were searched.
        has_found: whether a call has the number or Call-ID, even if the filters exclude it.
    """

    def __init__(self, node: Backend, vault: Vault, table: RecordTable, region: str, partner: str) -> None:
        self._tag = account_tag(partner) if partner else b""
        self.looked_back_to_ms: int | None = None
        self.has_found = False
        self._node = node
        self._vault = vault
        self._table = table
        self._region = region
        self._transaction = lru_cache(maxsize=8)(lambda tx_id: views.find_transaction(node, tx_id)[1])

    def find(self, search: RecordSearch) -> Iterator[tuple[bytes, int, int]]:
        """Yield transaction id, index and setup time of each matching record, the latest first. Raises LedgerError."""
        indexed = None if search.party else self._vault.records_with_call_id(search.call_id)
        if search.party:
            positions = self._positions_of_party(search)
        elif indexed is not None:
            positions = self._record_places_of(indexed)
        else:
            positions = self._positions_by_time(search)
        is_by_time = not search.party and indexed is None
        looked_at = 0
        begins_ms = 0
        for tx_id, index in positions:
            try:
                transaction: Transaction = self._transaction(tx_id)
                record = read_record(views.encoded_record(transaction, index))
            except LedgerError:
                # The vault may be older than the data of this node.
                continue
            is_in_view = (record.link if isinstance(record, LinkedRecord) else b"").startswith(self._tag)
            if not is_in_view or not search.from_ms <= record.setup_ms < search.until_ms:
                continue
            if record.setup_ms < begins_ms:
                return
            if search.call_id:
                looked_at += 1
                if looked_at > CALLS_MAX and not is_by_time:
                    hint = 'Narrow the period with the "from" and "until" parameters'
                    raise FieldError("too many calls to search", where="call_id", hint=hint)
                if looked_at > CALLS_MAX:
                    # A search until this time repeats the calls of the last millisecond, and still gets further.
                    self.looked_back_to_ms = min(record.setup_ms + 1, search.until_ms - 1)
                    return
                view = self._vault.private_view(record_key_of(transaction.envelope.member_id, record))
                field = view.fields.get("call_id") if view is not None else None
                if field is None or field.value != search.call_id:
                    continue
                begins_ms = record.setup_ms - CALL_SPAN_MS if is_by_time else 0
            self.has_found = True
            yield tx_id, index, record.setup_ms

    def filter(self, found: Iterator[tuple[bytes, int, int]], filters: Filters) -> Iterator[tuple[bytes, int]]:
        """Yield the positions of those results of ``find`` that are final, and meet the filters of a record search."""
        while batch := list(islice(found, KEY_BATCH_SIZE)):
            setups_ms = [setup_ms for _, _, setup_ms in batch]
            where = filters.where(
                bind_sql(t"setup_ms BETWEEN {min(setups_ms)} AND {max(setups_ms)}"),
                is_one_of("setup_ms", setups_ms),
            )
            with self._table.query() as session:
                source = session.source(session.snapshot.between(min(setups_ms), max(setups_ms) + 1))
                rows = session.rows(*bind_sql(t'SELECT tx_id, "index" FROM {source:sql} WHERE {where}'))
            matching = set(map(tuple, rows))
            yield from ((tx_id, index) for tx_id, index, _ in batch if (tx_id.hex(), index) in matching)

    def _positions_of_party(self, search: RecordSearch) -> Iterator[tuple[bytes, int]]:
        """Yield the positions of a phone number's records on the ledger, the last stored first."""
        months = month_of(search.from_ms), month_of(min(search.until_ms, TIME_MS_MAX))
        return self._record_places_of(calls_of_party(self._vault, search.party, self._region, months))

    def _record_places_of(self, calls: list[NumberedRecord]) -> Iterator[tuple[bytes, int]]:
        """Yield the positions of calls on the ledger; calls that are not there yet are left out."""
        for batch in batched(calls, KEY_BATCH_SIZE, strict=False):
            rows = self._vault.find_by_number(batch)
            for call in batch:
                row = rows.get(call.record_key)
                if row is not None and row.tx_id is not None:
                    yield self._counted_position(call.record_key, row.tx_id, row.index)

    def _counted_position(self, record_key: bytes, tx_id: bytes, index: int) -> tuple[bytes, int]:
        """Return the position of a call's record that counts, which another agent of the member may have made."""
        setup_ms = read_setup_time(self._vault, tx_id, index)
        if setup_ms is None and (own := self._record_at(tx_id, index)) is not None:
            is_void = views.transaction_status_view(self._node, tx_id, index).state == "void"
            setup_ms = own.setup_ms if is_void else None
        if setup_ms is not None:
            with self._table.query() as session:
                counted = find_counted(self._node, session, self._node.member_id or "", [setup_ms]).get(record_key)
            if counted is not None:
                return counted.tx_id, counted.tx_index
        return tx_id, index

    def _record_at(self, tx_id: bytes, index: int) -> CallRecord | None:
        try:
            return read_record(views.encoded_record(self._transaction(tx_id), index))
        except LedgerError:
            return None

    def _positions_by_time(self, search: RecordSearch) -> Iterator[tuple[bytes, int]]:
        """Yield the positions of the member's final records in the requested range of times, the latest call first."""
        where = bind_sql(
            t"member_id = {self._node.member_id} AND setup_ms >= {search.from_ms} AND setup_ms < {search.until_ms}"
        )
        with self._table.query() as session:
            files = session.snapshot.between(search.from_ms, search.until_ms)
            keys = first_keys(session, files, where, order=ORDERS["newest"], count=CALLS_MAX + 1)
            rows = read_rows(session, keys, 'tx_id, "index"', order=ORDERS["newest"])
        for tx_id, index in rows:
            yield bytes.fromhex(tx_id), index
