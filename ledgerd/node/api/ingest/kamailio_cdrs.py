"""Converts Kamailio's CDRs to checked records for a sender that waits for their positions. Nothing is stored here.

Ordinary CDRs are built together, as the agent builds those in its spool. Any other is built alone, so that its result
names what is wrong with it.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec
from aiohttp import web
from msgspec.structs import replace

from ledger.commitment import PRIVATE_FIELDS
from ledger.errors import EncodingError, LedgerError
from ledger.state.daily_record_digests import earliest_setup_minute
from ledger.util.time_units import MINUTE_MS
from ledgerd.intake.agent.building.build_results import BuiltRecord, content_hash_input
from ledgerd.intake.agent.building.kamailio_record_builder import KamailioRecordBuilder
from ledgerd.intake.cdr.builder import CarrierProfile, build_record, fresh_salts
from ledgerd.intake.cdr.joining import with_second_identity
from ledgerd.intake.cdr.platforms.base import DocumentKind
from ledgerd.intake.cdr.platforms.kamailio import adapter as kamailio
from ledgerd.intake.cdr.platforms.masked_errors import mask_values
from ledgerd.intake.cdr.platforms.parsed_calls import SourceCall
from ledgerd.intake.cdr.record_checks import are_encoded_records_valid
from ledgerd.intake.cdr.sensitive_calls import parse_stored
from ledgerd.intake.vault.keyed_hashes import KeyedHashes
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.ingest.record_parsing import check_record
from ledgerd.node.api.record_intake import IncomingRecord

_KIND: Final = int(DocumentKind.KAMAILIO)
_RAW: Final = PRIVATE_FIELDS.index("raw")


class KamailioCdrParser:
    """Builds the records of one node, with random salts for their private fields. Only one thread may use it."""

    def __init__(self, node: Backend, profile: CarrierProfile, adapter: kamailio.KamailioAdapter) -> None:
        self._node = node
        # A node with partners spools its CDRs, and only the agent adds the references.
        self._profile = dataclasses.replace(profile, linking=None)
        self._adapter = adapter
        self._hashes = KeyedHashes(profile.record_key)
        self._builders: dict[int, KamailioRecordBuilder] = {}
        """By protocol version."""

    def parse_all(
        self, documents: Sequence[object], *, now_ms: int, is_routed: bool = False
    ) -> list[IncomingRecord | LedgerError | None]:
        """Return the record of each decoded CDR, or its error.

        The result is None for a failed attempt, whose record would count as a further call, unless the CDR
        ``is_routed`` to its partner.
        """
        results: list[IncomingRecord | LedgerError | None] = []
        for document, built in zip(documents, self._build_ordinary(documents, now_ms), strict=True):
            if built is not None:
                results.append(self._incoming(built, document, now_ms))
                continue
            try:
                call = self._parse_call(document)
                is_skipped = call.is_attempt and not is_routed
                results.append(None if is_skipped else self._build_alone(call, document, now_ms))
            except LedgerError as error:
                results.append(error)
        return results

    def _build_ordinary(self, documents: Sequence[object], now_ms: int) -> Sequence[BuiltRecord | None]:
        """Return the valid records of ordinary CDRs, and None for the other documents."""
        node = self._node
        version = node.rules.version
        if version not in self._builders:
            assert node.member_id is not None
            builder = KamailioRecordBuilder(self._adapter, self._profile, node.member_id, self._hashes, version)
            self._builders[version] = builder
        texts = [b"" if self._profile.sensitive.may_occur_in(text) else text for text in map(_encode_texts, documents)]
        datas, records = self._builders[version].draft(texts)
        state = node.engine.head.chain.state
        are_valid = partial(are_encoded_records_valid, rules=node.rules, parameters=state.parameters, now_ms=now_ms)
        if datas and not are_valid(datas):
            records = [record if record is not None and are_valid([record.data]) else None for record in records]
        horizon_ms = earliest_setup_minute(state) * MINUTE_MS
        return [record if record is not None and record.entry.setup_ms >= horizon_ms else None for record in records]

    def _incoming(self, built: BuiltRecord, document: object, now_ms: int) -> IncomingRecord:
        entry = built.entry
        assert entry.fields is not None
        return IncomingRecord(
            item=built.data,
            record_key=entry.record_key,
            entry=entry,
            kind=_KIND,
            flags=built.flags,
            after_conflict=partial(self._after_conflict, document, now_ms),
            cdr=entry.fields.values[_RAW],
        )

    def _build_alone(
        self, call: SourceCall, document: object, now_ms: int, *, is_second: bool = False
    ) -> IncomingRecord:
        """Build a call's record, under its second identity if ``is_second``. Raises LedgerError."""
        sensitive = self._profile.sensitive
        stored = sensitive.remove_parties(call) if sensitive.is_sensitive(call) else call
        if is_second:
            stored = with_second_identity(stored)
        record, private, warnings = build_record(stored, self._profile, fresh_salts(), version=self._node.rules.version)
        raw = private.fields[_RAW].value.decode()
        content = self._hashes.content_hash(content_hash_input(kamailio.NAME, raw).encode())
        return replace(
            check_record(record, private, content, node=self._node, now_ms=now_ms),
            kind=_KIND,
            warnings=tuple(warnings),
            after_conflict=partial(self._after_conflict, document, now_ms),
            cdr=call.raw.encode(),
        )

    def _after_conflict(self, document: object, now_ms: int, earlier: bytes) -> IncomingRecord | None:
        """Return the record of an answered call under its second identity, if ``earlier`` is an unanswered one."""
        with suppress(LedgerError):
            call = self._parse_call(document)
            recorded = parse_stored(self._adapter, earlier)
            if call.answer_ms and isinstance(recorded, SourceCall) and not recorded.answer_ms:
                return self._build_alone(call, document, now_ms, is_second=True)
        return None

    def _parse_call(self, document: object) -> SourceCall:
        try:
            return kamailio.parse_cdr(document, self._adapter.method)
        except EncodingError as error:
            raise mask_values(error) from None


CDR_PARSER: Final = web.AppKey("CDR parser", KamailioCdrParser)
"""An application has it if its node has a member secret."""


def _encode_texts(document: object) -> bytes:
    """Return a document as JSON; empty unless it is an object whose values are all valid texts."""
    if not isinstance(document, dict) or set(map(type, document.values())) != {str}:
        return b""
    try:
        return msgspec.json.encode(document)
    except UnicodeError:
        return b""
