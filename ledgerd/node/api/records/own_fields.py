"""What the vault knows about the member's own records: their parties, and the gateways at their two ends.

Source: docs/settle/records.md, "Take records out".
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Final, NamedTuple

import msgspec
from aiohttp import web

from ledger.cdr import record_keys_of_calls
from ledger.commitment import PRIVATE_FIELDS
from ledger.errors import FieldError
from ledgerd.base.http.errors import NotConfigured
from ledgerd.base.http.request_bodies import read_body
from ledgerd.base.schemas.records import OWN_FIELDS_RECORDS_MAX, OwnFields, OwnFieldsList, OwnFieldsRequest, RecordPlace
from ledgerd.cdr.platforms.leg_direction import INCOMING
from ledgerd.cdr.trunks.assigned import Trunk, trunks_of_cdr
from ledgerd.cdr.trunks.declarations import ADDRESS_FIELD
from ledgerd.cdr.trunks.trunk_fields import without_numbers
from ledgerd.node.api import views
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.vault_reader import VaultReader
from ledgerd.node.core.monitoring.lean_records import decode_record
from ledgerd.records.sensitive_calls import is_reduced
from ledgerd.records.vault.vault import RecordPosition, Vault

BODY_BYTES_MAX: Final = 100 * OWN_FIELDS_RECORDS_MAX
TX_ID_BYTES: Final = 32


class CallEnds(NamedTuple):
    """Where a call came from and where it was sent: addresses, and trunk fields as ``NAME=VALUE``."""

    sources: list[str]
    gateways: list[str]


def ends_of(fields: Mapping[str, bytes]) -> CallEnds:
    """Return the ends that a call's private fields name, whether or not they are assigned to a partner."""
    ends = CallEnds([], [])
    raw = fields.get("raw", b"")
    if not is_reduced(raw):
        for trunk in trunks_of_cdr(_text(fields.get("addresses", b"")), _text(raw)):
            if name := _name_of(trunk):
                (ends.sources if trunk.direction == INCOMING else ends.gateways).append(name)
    return ends


def _name_of(trunk: Trunk) -> str:
    if trunk.field == ADDRESS_FIELD:
        return trunk.value
    # A platform may put the telephone number into a channel's name.
    is_shown = bool(without_numbers([trunk], may_see_numbers=False))
    return f"{trunk.field.removeprefix('variables.')}={trunk.value}" if is_shown else ""


def is_erased(fields: Mapping[str, bytes]) -> bool:
    """Return whether any private field of a call was erased."""
    return len(fields) < len(PRIVATE_FIELDS)


def require_vault(request: web.Request) -> VaultReader:
    """Return the vault for a request with the role private. Raises LedgerError."""
    context = request.app[CONTEXT]
    context.tokens.require(request, "private")
    if context.vault_reader is None:
        raise NotConfigured(
            "this node does not store numbers or Call-IDs",
            where="member_secret",
            hint="Run the search on the node or agent that received the calls",
        )
    return context.vault_reader


async def post_own_fields(request: web.Request) -> OwnFieldsList:
    """Return the private fields of some records, as far as this node received them and has not erased them."""
    vault_reader = require_vault(request)
    body = await read_body(request, content_type="application/json", bytes_max=BODY_BYTES_MAX)
    try:
        wanted = msgspec.json.decode(body, type=OwnFieldsRequest)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise FieldError(f"invalid request: {error}", where="body") from None
    node = request.app[CONTEXT].node
    fields = await vault_reader.run(partial(_read_fields, node, wanted.records))
    return OwnFieldsList(node.member_id or "", fields)


def _read_fields(node: Backend, places: Sequence[RecordPlace], vault: Vault) -> list[OwnFields]:
    stored = vault.values_at(list(_find_positions(node, places)))
    return [OwnFields("not stored") if fields is None else _own_fields(fields) for fields in stored]


def _find_positions(node: Backend, places: Sequence[RecordPlace]) -> Iterator[RecordPosition]:
    """Yield each place with its record's key. Raises NotFound."""
    indexes_by_transaction = [
        (views.parse_hex(tx_hex, TX_ID_BYTES, "tx_id"), [place.index for place in adjacent])
        for tx_hex, adjacent in groupby(places, key=attrgetter("tx_id"))
    ]
    transactions = views.find_transactions(node, [tx_id for tx_id, _ in indexes_by_transaction])
    for (tx_id, indexes), transaction in zip(indexes_by_transaction, transactions, strict=True):
        records = [decode_record(views.encoded_record(transaction, index)) for index in indexes]
        calls = [(record.call_commitment, record.leg) for record in records]
        for key, index in zip(record_keys_of_calls(transaction.envelope.member_id, calls), indexes, strict=True):
            yield RecordPosition(key, tx_id, index)


def _own_fields(fields: Mapping[str, bytes]) -> OwnFields:
    ends = ends_of(fields)
    texts = {name: _text(value) or None for name, value in fields.items() if name in OwnFields.__struct_fields__}
    return OwnFields(
        "erased" if is_erased(fields) else "stored",
        **texts,
        source="; ".join(ends.sources) or None,
        gateway="; ".join(ends.gateways) or None,
    )


def _text(value: bytes) -> str:
    return value.decode("utf-8", "replace")
