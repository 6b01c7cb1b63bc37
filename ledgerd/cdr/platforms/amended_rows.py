"""A row of Asterisk together with what other rows of its channels have shown; see ``cdr.channels``.

An amended row is the row's JSON object with one more field at its start. It is both the stored document and the raw
CDR of the record, so whoever reads it later gets the same call without the other rows. The row's own fields and the
call's identity do not change, so a row is recognised whether it was recorded with or without an amendment.
"""

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from ledger.cdr import Leg, ReleasedBy
from ledger.errors import EncodingError
from ledgerd.cdr.platforms.base import Adapter, DocumentKind, decode_or_none
from ledgerd.cdr.platforms.parsed_calls import SourceCall, SourceQuality
from ledgerd.cdr.platforms.row_documents import encode_csv_row, encode_row

FIELD: Final = "ledger_channel"
_BEGIN: Final = f'{{"{FIELD}":'
_BEGIN_BYTES: Final = _BEGIN.encode()


class Amendment(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What replaces a row's own values."""

    platform: str
    setup_ms: int
    answer_ms: int
    end_ms: int
    caller: str
    callee: str
    leg: Leg | None = None
    fields: dict[str, str] = {}
    """The values by which trunks and numbers are found. An empty channel means that the call lacks this side."""
    codec: str = ""
    """This and the following are from the channel's last row, to which the dialplan writes them."""
    qualities: tuple[SourceQuality, ...] = ()
    q850_cause: int = 0
    released_by: ReleasedBy = ReleasedBy.UNKNOWN


class _Head(msgspec.Struct):
    ledger_channel: msgspec.Raw


def is_amended(document: bytes) -> bool:
    """Return whether a document is an amended row."""
    return document.startswith(_BEGIN_BYTES)


def amend(row: SourceCall, amendment: Amendment) -> SourceCall:
    """Return a row's call with an amendment. Its ``raw`` is the amended row."""
    return replace(
        row,
        raw=f"{_BEGIN}{msgspec.json.encode(amendment).decode()},{row.raw[1:]}",
        setup_ms=amendment.setup_ms,
        answer_ms=amendment.answer_ms,
        end_ms=amendment.end_ms,
        caller=amendment.caller,
        callee=amendment.callee,
        leg=amendment.leg,
        codec=amendment.codec or row.codec,
        qualities=amendment.qualities or row.qualities,
        q850_cause=amendment.q850_cause or row.q850_cause,
        released_by=amendment.released_by or row.released_by,
        # A call of another leg is not merged with the other rows of the caller's channel.
        group=row.group if amendment.leg is row.leg else "",
    )


def without_amendment(raw: str) -> str:
    """Return a row as its platform wrote it."""
    return _split(raw)[1] if raw.startswith(_BEGIN) else raw


def with_amended_fields(fields: Mapping[str, object]) -> Mapping[str, object]:
    """Return a CDR's fields with the values of its amendment, if it has one."""
    amendment = fields.get(FIELD)
    changed = amendment.get("fields") if isinstance(amendment, dict) else None
    return fields if amendment is None else {**fields, **(changed if isinstance(changed, dict) else {}), FIELD: ""}


def has_side_removed(raw: str) -> bool:
    """Return whether a CDR lacks one of its channels on purpose, because another call has that channel's seconds."""
    amendment = decode_or_none(_split(raw)[0], Amendment) if raw.startswith(_BEGIN) else None
    return amendment is not None and any(not value for name, value in amendment.fields.items() if "hannel" in name)


def read_amended(adapter: Adapter, document: bytes) -> SourceCall:
    """Return the call in an amended row. Raises EncodingError or FieldError."""
    head, raw = _split(document.decode("utf-8", "replace"))
    amendment = decode_or_none(head, Amendment)
    row = None if amendment is None else adapter.parse(_document_of(adapter, amendment.platform, raw.encode()))
    if amendment is None or not isinstance(row, SourceCall):
        raise EncodingError("invalid amendment of a row", where=FIELD)
    return amend(row, amendment)


def _split(raw: str) -> tuple[bytes, str]:
    """Return the amendment and the row; the former is empty if there is none."""
    head = decode_or_none(raw, _Head)
    if head is None:
        return b"", raw
    amendment = bytes(head.ledger_channel)
    return amendment, "{" + raw[len(_BEGIN) + len(amendment.decode()) + len(",") :]


def _document_of(adapter: Adapter, platform: str, raw: bytes) -> bytes:
    if adapter.kind is DocumentKind.MAPPED:
        return b"[%b,%b]" % (encode_row(platform), raw)
    cells = decode_or_none(raw, dict[str, str]) if adapter.kind is DocumentKind.ASTERISK_CSV else None
    return raw if cells is None else encode_csv_row(cells.values())
