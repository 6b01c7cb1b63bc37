"""Resolves the conflict between the record of a failed attempt and another outcome of the same call.

Platforms report a challenge or a failed route under the identity of the call, often long before the call ends. A signed
record cannot be replaced, so the answered call is then recorded under a second identity.

Source: docs/connect/agent.md, "Failed attempts".
"""

from collections.abc import Iterator, Sequence
from typing import Final, Literal

from ledger.cdr import Leg, ReleasedBy
from ledgerd.agent.building.build_results import BuiltRecord, RejectedDocument, content_hash_input
from ledgerd.agent.building.call_assembly import AssembledCall, JoinTimeouts, assemble_calls, document_role
from ledgerd.agent.building.pending_documents import DocumentRole, PendingDocument
from ledgerd.agent.building.record_builder import RecordBuilder
from ledgerd.agent.building.record_drafter import CallToBuild
from ledgerd.agent.spool.frames import Frame
from ledgerd.cdr.joining import first_document, is_failed_attempt, with_second_identity
from ledgerd.cdr.platforms.amended_rows import is_amended
from ledgerd.cdr.platforms.base import TIME_MS_MAX, DocumentKind
from ledgerd.cdr.platforms.hangup_causes import TIMER_EXPIRED
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.row_documents import encode_row
from ledgerd.records.made_up_tags import with_tag_of
from ledgerd.records.sensitive_calls import is_reduced
from ledgerd.records.vault.vault import Vault

SUPERSEDED: Final = "superseded"

Documents = Sequence[Frame | PendingDocument]


def _is_revived(new: SourceCall, recorded: SourceCall) -> bool:
    """Return whether a proxy has loaded an ended dialog after a crash, and has now timed it out."""
    is_timed_out = new.q850_cause == TIMER_EXPIRED and new.released_by is ReleasedBy.NETWORK
    return is_timed_out and 0 < new.answer_ms == recorded.answer_ms


class AttemptConflicts:
    """Decides what becomes of a call whose record key is taken by a record with other content."""

    def __init__(self, builder: RecordBuilder, vault: Vault) -> None:
        self._builder = builder
        self._vault = vault

    def resolve(
        self, record_key: bytes, documents: Documents, earlier: Documents | None, now_ms: int
    ) -> BuiltRecord | Literal["superseded"] | None:
        """Return the record to add instead, SUPERSEDED if none is needed, or None if the conflict is real.

        Args:
            record_key: the key that is taken.
            documents: those of the new call.
            earlier: those of the record that has the key, if it is not in the vault yet.
            now_ms: the time by the ledger's clock.
        """
        new = self._assemble(documents)
        if new is None:
            return None
        if earlier is None:
            recorded = self._recorded_call(record_key, documents[0].kind, new.bare.platform)
        else:
            joined = self._assemble(earlier)
            recorded = joined and joined.bare
        # The record of a terminating call with several rows keeps only the first, which may not be the answered one.
        if recorded is None or (recorded.group and recorded.leg is Leg.TERMINATING):
            return None
        recorded = with_tag_of(recorded, new.bare)
        if new.bare.answer_ms and not recorded.answer_ms and recorded.stream is None:
            return self._build_with_second_identity(new, documents, now_ms)
        is_attempt = is_failed_attempt(new.bare, recorded) or is_failed_attempt(recorded, new.bare)
        return SUPERSEDED if is_attempt or _is_revived(new.bare, recorded) else None

    def _build_with_second_identity(self, new: AssembledCall, documents: Documents, now_ms: int) -> BuiltRecord | None:
        call = with_second_identity(new.call)
        # The stored document of a sensitive call contains its identity. Vaults have hashes of it with either identity,
        # and a resent CDR must get the one that was stored.
        bares = [with_second_identity(new.bare), *([new.bare] if call.is_sensitive else [])]
        results = self._builder.build_records(
            [CallToBuild.of_documents(call, bare, documents) for bare in bares], now_ms
        )
        records = [result for result in results if isinstance(result, BuiltRecord)]
        if len(records) < 2:
            return records[0] if records else None
        stored = {row.content for row in self._vault.find([records[0].entry.record_key]).values()}
        return next((record for record in records if record.entry.content in stored), records[0])

    def _assemble(self, documents: Documents) -> AssembledCall | None:
        """Return the call in the documents of one record."""
        sources = [(document, self._builder.parse(document)) for document in documents]
        parts = [
            (PendingDocument(number, b"", document_role(source), document.kind, 0, document.document), source)
            for number, (document, source) in enumerate(sources)
            if not isinstance(source, RejectedDocument)
        ]
        calls = assemble_calls(parts, times=JoinTimeouts(), now_ms=TIME_MS_MAX).calls
        return calls[0] if len(calls) == 1 else None

    def _recorded_call(self, record_key: bytes, kind: int, platform: str) -> SourceCall | None:
        """Parse a record's document in the vault again; None if it was erased or cannot be parsed.

        kind, platform: of the new call, which usually has the same source.
        """
        private = self._vault.private_part(record_key)
        raw = next((field.value for field in private.fields if field.name == "raw"), b"") if private else b""
        for own_kind, document in self._possible_documents(record_key, first_document(raw), kind, platform):
            source = self._builder.parse(PendingDocument(0, b"", DocumentRole.WHOLE, own_kind, 0, document))
            if not isinstance(source, RejectedDocument):
                return source if isinstance(source, SourceCall) else source.call
        return None

    def _possible_documents(
        self, record_key: bytes, raw: bytes, kind: int, platform: str
    ) -> Iterator[tuple[int, bytes]]:
        """Yield the kind and the document that ``raw`` may have come from; first the one that its hash confirms."""
        content = self._vault.find([record_key])[record_key].content
        text = raw.decode("utf-8", "replace")
        for other, adapter in self._builder.settings.adapters.items():
            if self._vault.content_hash(content_hash_input(adapter.name, text).encode()) == content:
                yield other, raw
        is_row = kind == DocumentKind.MAPPED and not is_reduced(raw) and not is_amended(raw)
        yield kind, b"[%b,%b]" % (encode_row(platform), raw) if is_row else raw
