"""Converts JSON records to checked records that can be stored.

Nothing is stored here. Errors name the field, what was expected and what was found.
"""

from typing import Final, Protocol, cast

import msgspec

from ledger.cdr import CallRecord, check_quality_method, record_key_of, record_type_of_json
from ledger.codec import encode
from ledger.commitment import PRIVATE_FIELDS, PrivatePart, make_private_part, party_commitment
from ledger.errors import EncodingError, FieldError, LedgerError
from ledger.readable_json import from_readable
from ledger.rules.record_flags import flags_of
from ledger.state.daily_record_digests import earliest_setup_minute
from ledger.util.time_units import MINUTE_MS
from ledgerd.agent.delivery.outbox import NO_DOCUMENT
from ledgerd.base.http.errors import CallEndsInFuture
from ledgerd.base.schemas.chain import PrivateShown, ShreddedField
from ledgerd.base.schemas.submissions import PrivateField, RecordIn, RecordRoute
from ledgerd.cdr.platforms.base import can_encode_utf8
from ledgerd.cdr.platforms.leg_direction import INCOMING
from ledgerd.cdr.platforms.masked_errors import mask_values
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.record_submitter import IncomingRecord
from ledgerd.records.partners.call_routes import FROM_PARTNER, TO_PARTNER, CallRoute, encode_routes
from ledgerd.records.record_checks import EndsInFuture, TooLate, check_valid
from ledgerd.records.vault.private_parts import KEY_MISSING, PrivateView
from ledgerd.records.vault.vault import VaultEntry

_PRIVATE_FIELD_KEYS: Final = frozenset(PrivateField.__struct_fields__)


class ContentHash(Protocol):
    """The vault's keyed hash function."""

    def __call__(self, data: bytes) -> bytes:
        """Return the hash of ``data``."""


def parse_json_record(document: object, *, node: Backend, content_hash: ContentHash, now_ms: int) -> IncomingRecord:
    """Return the checked record in ``{"record": {...}, "private": {...}}``; ``private`` may be missing or null.

    Raises FieldError, RuleViolation or UnusableTransaction.
    """
    try:
        record, private = _parts_of_json(document, node.rules.version)
    except EncodingError as error:
        raise mask_values(error) from None
    if private is not None and (commitment := party_commitment(private)) != record.party_commitment:
        raise FieldError(
            "does not match the private fields in the request",
            where="record.party_commitment",
            expected=commitment,
            actual=record.party_commitment,
        )
    route = cast("dict[str, object]", document).get("route")
    content = content_hash(b"record/" + encode(record))
    routes = "" if route is None else _parse_route(route)
    return check_record(record, private, content, node=node, now_ms=now_ms, routes=routes)


def _parse_route(document: object) -> str:
    """Return a submitted route as the vault stores it. Raises FieldError."""
    try:
        route = msgspec.convert(document, RecordRoute)
    except msgspec.ValidationError:
        raise FieldError("invalid route", where="route", expected="partner, direction and trunk") from None
    source = FROM_PARTNER if route.direction == INCOMING else TO_PARTNER
    return encode_routes((CallRoute(route.partner, source, None, route.trunk, product=route.product),))


def _parts_of_json(document: object, version: int) -> tuple[CallRecord, PrivatePart | None]:
    """Return record and private part of a document, for a chain at protocol ``version``. Raises FieldError.

    The private part is None if the document has none.
    """
    if not isinstance(document, dict):
        raise FieldError("wrong type", where="body", expected="an object", actual=type(document).__name__)
    for name in document:
        if name not in RecordIn.__struct_fields__:
            hint = "" if "record" in document else "Submit CDRs to /v1/ingest/kamailio instead"
            raise FieldError("unknown field", where=str(name), expected="record, private, route", hint=hint)
    if "record" not in document:
        raise FieldError("missing field", where="record", expected="a call record object")
    try:
        kind = record_type_of_json(document["record"], version)
        record = from_readable(document["record"], kind)
    except FieldError as error:
        where = "record" if error.where == kind.__name__ else f"record.{error.where}"
        raise FieldError.from_error(error, where=where) from None
    check_quality_method(record, version, where="record")
    private = document.get("private")
    return record, parse_private_part(private) if private is not None else None


def parse_private_part(document: object) -> PrivatePart:
    """Return the private part from ``{"caller": {"salt": HEX, "value": TEXT}, ...}``, with all PRIVATE_FIELDS.

    Raises FieldError.
    """
    if not isinstance(document, dict):
        raise FieldError("wrong type", where="private", expected="an object", actual=type(document).__name__)
    for name in document:
        if name not in PRIVATE_FIELDS:
            raise FieldError("unknown field", where=f"private.{name}", expected=", ".join(PRIVATE_FIELDS))
    values: dict[str, str] = {}
    salts: list[bytes] = []
    for name in PRIVATE_FIELDS:
        where = f"private.{name}"
        field = document.get(name)
        if not isinstance(field, dict) or set(field) != _PRIVATE_FIELD_KEYS:
            raise FieldError("missing or invalid private field", where=where, expected='{"salt": HEX, "value": TEXT}')
        salt = field["salt"]
        value = field["value"]
        if not isinstance(value, str) or (not value.isascii() and not can_encode_utf8(value)):
            raise FieldError("invalid string", where=f"{where}.value", expected="valid Unicode text")
        values[name] = value
        salts.append(_parse_salt(salt, f"{where}.salt"))
    try:
        return make_private_part(values, salts)
    except FieldError as error:
        where = f"private.{error.where}"
        raise FieldError.from_error(error, where=where) from None


def private_part_view(view: PrivateView) -> PrivateShown:
    """Return the JSON of a private part; for erased fields, it says when and why they were erased."""
    document: dict[str, PrivateField | ShreddedField] = {}
    for index, name in enumerate(PRIVATE_FIELDS):
        field = view.fields.get(name)
        if field is not None:
            document[name] = PrivateField(salt=field.salt.hex(), value=field.value.decode("utf-8", "backslashreplace"))
            continue
        erasure = view.erased[name]
        document[name] = ShreddedField(
            shredded_ms=(erasure.time_ms or None if erasure else None),
            reason=(erasure.reason if erasure else KEY_MISSING),
            leaf=(view.leaves[index].hex() if view.leaves else None),
        )
    return PrivateShown(**document)


def _parse_salt(value: object, where: str) -> bytes:
    try:
        salt = bytes.fromhex(value) if isinstance(value, str) else b""
    except ValueError:
        salt = b""
    if len(salt) != 32 or salt.hex() != value:
        raise FieldError("invalid salt", where=where, expected="32 bytes in lower-case hex")
    return salt


def check_record(
    record: CallRecord, private: PrivatePart | None, content: bytes, *, node: Backend, now_ms: int, routes: str = ""
) -> IncomingRecord:
    """Check a record against the rules of the chain and its time window, and return it for storing.

    A record that comes too late is returned with the error as its ``refusal``, because it may have been stored before.
    content, routes: as in ``VaultEntry``.
    """
    refusal: LedgerError | None = None
    try:
        state = node.engine.head.chain.state
        horizon_ms = earliest_setup_minute(state) * MINUTE_MS
        check_valid(record, rules=node.rules, parameters=state.parameters, now_ms=now_ms, horizon_ms=horizon_ms)
    except EndsInFuture as error:
        # The platform's clock may be a little ahead. This error tells the sender to submit the record again later.
        raise CallEndsInFuture.from_error(error) from None
    except TooLate as error:
        refusal = error
    assert node.member_id is not None
    record_key = record_key_of(node.member_id, record)
    return IncomingRecord(
        item=encode(record),
        record_key=record_key,
        entry=VaultEntry(record_key, record.setup_ms, content, private, routes),
        kind=NO_DOCUMENT,
        flags=[flag.name for flag in flags_of(record)],
        refusal=refusal,
    )
