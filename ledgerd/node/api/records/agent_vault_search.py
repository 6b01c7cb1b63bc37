"""Searches an agent's vault (its store of private fields) for calls by phone number or Call-ID.

An agent has no copy of the chain. So a result has only the position of the call's record on the ledger, with which a
client can ask a node for the record and its status.

Source: docs/settle/records.md, "By number or Call-ID".
"""

import re
from collections.abc import Sequence
from typing import Final

import msgspec

from ledger.errors import FieldError
from ledger.readable_json import parse_json
from ledgerd.node.api.ingest.record_parsing import private_part_view
from ledgerd.node.api.records.filters import TIME_MS_MAX
from ledgerd.node.api.records.private_search import CALLS_MAX, parse_search, refuse_pattern
from ledgerd.records.partners.call_routes import decode_routes
from ledgerd.records.vault.key_files import month_of
from ledgerd.records.vault.stored_spellings import calls_of_party
from ledgerd.records.vault.vault import NumberedRecord, Vault

RESPONSE_CALLS_MAX: Final = 50
"""Maximum number of calls in a response."""

_NUMBER: Final = re.compile("[0-9]{1,18}")

RecordWithCursor = tuple[str, NumberedRecord]
"""A record, preceded by the value of ``after`` with which a search continues after this record."""


def find_calls(vault: Vault, region: str, body: bytes, partner: str = "") -> bytes:
    """Return the calls that match the search in ``body``, as JSON. Raises EncodingError, StoreError.

    Each call has ``record_key``, ``private``, ``tx_id`` and ``index``; the last two are null until the record is on
    the ledger. If ``has_more`` is true, a search with the returned ``after`` continues with older calls. ``from``
    and ``until`` select whole months, because the vault stores only the month of a call.

    partner: if it is set, only the calls with it.
    """
    document = parse_json(body)
    after = document.pop("after", None) if isinstance(document, dict) else None
    search = parse_search(document, region)
    months = month_of(search.from_ms), month_of(min(search.until_ms, TIME_MS_MAX))
    if search.party:
        calls = _records_after(calls_of_party(vault, search.party, region, months), after)
        next_cursor = None
    else:
        before = _parse_cursor(after)
        indexed = vault.records_with_call_id(search.call_id)
        if indexed is not None:
            calls = _with_cursors([record for record in indexed if before is None or record.number < before], months)
            next_cursor = None
        else:
            calls, next_cursor = _newest_records(vault, months, before)
    results: list[dict[str, object]] = []
    last_cursor = ""
    for cursor, record in calls[:CALLS_MAX]:
        view = vault.private_view(record.record_key, record.number)
        row = vault.find_by_number([record]).get(record.record_key) if view is not None else None
        if view is None or row is None:
            continue
        field = view.fields.get("call_id")
        if search.call_id and (field is None or field.value != search.call_id):
            continue
        if partner and not _is_with(vault, record.record_key, partner):
            continue
        if len(results) == RESPONSE_CALLS_MAX:
            return _encode_response(results, last_cursor)
        last_cursor = cursor
        results.append(
            {
                "record_key": record.record_key.hex(),
                "tx_id": row.tx_id.hex() if row.tx_id is not None else None,
                "index": row.index if row.tx_id is not None else None,
                "private": private_part_view(view),
            }
        )
    next_cursor = calls[CALLS_MAX - 1][0] if len(calls) > CALLS_MAX else next_cursor
    if not results and after is None and next_cursor is None:
        refuse_pattern(search)
    return _encode_response(results, next_cursor)


def _is_with(vault: Vault, record_key: bytes, partner: str) -> bool:
    return any(route.partner == partner for route in decode_routes(vault.routes_of([record_key]).get(record_key, "")))


def _encode_response(calls: Sequence[dict[str, object]], after: str | None) -> bytes:
    return msgspec.json.encode({"calls": calls, "has_more": after is not None, "after": after})


def _records_after(records: Sequence[NumberedRecord], after: object) -> list[RecordWithCursor]:
    """Return the records of a caller or callee that follow a cursor."""
    calls = [(record.record_key.hex(), record) for record in records]
    if after is None:
        return calls
    names = [name for name, _ in calls]
    if after not in names:
        raise FieldError("invalid cursor", where="after", expected='the "after" value from the previous response')
    return calls[names.index(after) + 1 :]


def _parse_cursor(after: object) -> int | None:
    """Parse the cursor of a search: the number of the last record already searched; None: begin with the newest."""
    if after is None:
        return None
    if not (isinstance(after, str) and _NUMBER.fullmatch(after)):
        raise FieldError("invalid cursor", where="after", expected='the "after" value from the previous response')
    return int(after)


def _newest_records(
    vault: Vault, months: tuple[str, str], before: int | None
) -> tuple[list[RecordWithCursor], str | None]:
    """Return the newest records in the vault with a number below ``before``, to compare their Call-IDs.

    Also returns the value of ``after`` with which the search continues with older records, None if there are none.

    Used if the vault has no index of Call-IDs: then each call must be decrypted and compared.
    """
    rows = vault.records_before(before, CALLS_MAX)
    return _with_cursors(rows, months), str(rows[-1].number) if len(rows) == CALLS_MAX else None


def _with_cursors(rows: Sequence[NumberedRecord], months: tuple[str, str]) -> list[RecordWithCursor]:
    first, last = months
    return [(str(row.number), row) for row in rows if first <= row.period <= last]
