"""Converts CDRs to records as an agent would, but only to show them: nothing is sent or stored.

Source: docs/connect/agent.md, "Try a file".
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple

import msgspec

from ledger.cdr import CallRecord, QualityMethod
from ledger.errors import EncodingError, LedgerError
from ledger.genesis import Parameters
from ledger.models.quality_rating import method_name
from ledger.state.validation import Rules
from ledger.util.time_units import DAY_MS
from ledgerd.agent.building.call_assembly import GROUP_MS, JoinTimeouts, assemble_calls, document_role
from ledgerd.agent.building.pending_documents import DocumentRole, PendingDocument
from ledgerd.base.tables.cell_values import mask_text
from ledgerd.cdr.files.document_reader import Read, read_documents
from ledgerd.cdr.platforms import hep_cdrs
from ledgerd.cdr.platforms.base import DOCUMENT_BYTES_MAX, Adapter, FoundDocument, NonCallRow
from ledgerd.cdr.platforms.codec_names import find_codecs
from ledgerd.cdr.platforms.mapping.named_row import NamedRow
from ledgerd.cdr.platforms.parsed_calls import Source, SourceCall, merge_key
from ledgerd.cdr.platforms.quality.rtpengine_formulas import METHODS as RTPENGINE_METHODS
from ledgerd.cdr.platforms.questions import QUESTIONS
from ledgerd.cdr.platforms.row_documents import ROW_ERROR_FIELD
from ledgerd.records.builder import CarrierProfile, build_record, private_fields
from ledgerd.records.estimated_quality import values_beyond_registry
from ledgerd.records.made_up_tags import as_stored_in_vault
from ledgerd.records.record_checks import EndsInFuture, check_valid
from ledgerd.records.record_quality import LEFT_OUT_PREFIX

SALTS: Final = [bytes(32)] * 7
"""Salts for the commitments in tried records. They need not be random, because these records are never published."""
ANY_AGE_MS: Final = 100 * 366 * DAY_MS
REPORT_NOTE: Final = "a quality report, which will be attached to its call"
NO_FIGURES_NOTE: Final = (
    "the platform reported no MOS, and it cannot be calculated without round-trip time, jitter and loss"
)
NO_AUDIO_NOTE: Final = "no RTP or RTCP packets were found, or the call lasted less than 5 s"
NEEDS_ANSWER: Final = "needs one answer for the platform"
MISSING_PART_NOTE: Final = "incomplete call: its start or end is missing"

_COLUMNS: Final = re.compile(r".* \((.*)\)")
"""Matches the place of an error in a mapped CDR: a field, and in parentheses the columns that it is read from."""


@dataclass(frozen=True, slots=True)
class TrialSettings:
    """The settings of a trial conversion: how the agent builds records, and the rules of its chain."""

    profile: CarrierProfile
    rules: Rules
    parameters: Parameters
    now_ms: int
    is_masked: bool
    """Whether the results are printed with numbers and names masked."""

    def accept_old_calls(self) -> TrialSettings:
        """Return these settings without the limit for the age of calls, so that old files can be tried too."""
        return replace(self, parameters=msgspec.structs.replace(self.parameters, record_window_ms=ANY_AGE_MS))


class ConvertedCall(NamedTuple):
    """A call that can be recorded, with its record."""

    line: int
    record: CallRecord
    private: Mapping[str, str]
    """The private fields, which stay with the carrier, by their names."""
    notes: Sequence[str]
    """One sentence for each value that was left out or adjusted, or that is in doubt."""
    rating: str
    """The source of the MOS, or why there is none; empty for unanswered calls and streaming sessions."""
    question: str = ""
    """The name of the question on which its duration depends."""


class RefusedCdr(NamedTuple):
    """A CDR that cannot be read, or whose record would be invalid."""

    line: int
    error: LedgerError
    value: str
    """The value of the field that the error names; empty if unknown."""


class IncompleteCall(NamedTuple):
    """A CDR whose call needs further CDRs that are missing, or a call that ends in the future."""

    line: int
    why: str


class FileNote(NamedTuple):
    """A remark about a whole file, such as what is missing from a packet capture."""

    text: str


TrialResult = ConvertedCall | RefusedCdr | NonCallRow | IncompleteCall | FileNote


def convert_file(adapter: Adapter, read: Read, trial: TrialSettings) -> Iterator[TrialResult]:
    """Convert each CDR of a file to a record, and yield the results. Calls that consist of several CDRs come last.

    Raises EncodingError if the text is not from this platform.
    """
    return convert_documents(adapter, _split_file(adapter, read), trial)


def _split_file(adapter: Adapter, read: Read) -> Iterator[FoundDocument | NonCallRow | FileNote]:
    for piece in read_documents(adapter, read):
        yield from piece.left_out
        yield from piece.found
        yield from map(FileNote, piece.notes)


def convert_documents(
    adapter: Adapter, documents: Iterable[FoundDocument | NonCallRow | FileNote], trial: TrialSettings
) -> Iterator[TrialResult]:
    """Convert each CDR to a record, and yield the results. Calls that consist of several CDRs come last."""
    parts: list[tuple[PendingDocument, Source]] = []
    for found in documents:
        if isinstance(found, NonCallRow | FileNote):
            yield found
            continue
        if found.fault is not None:
            yield _refuse_cdr(found, found.fault)
            continue
        try:
            if len(found.document) > DOCUMENT_BYTES_MAX:
                adapter.validate_or_parse(found.document)
            source = adapter.read(found.document)
        except EncodingError as error:
            yield _refuse_cdr(found, error)
            continue
        if isinstance(source, SourceCall) and not source.group:
            yield convert_call(found.line, source, trial, found)
        else:
            parts.append((PendingDocument(found.line, b"", document_role(source), 0, 0, found.document), source))
    yield from _join_call_parts(parts, trial)


def convert_call(
    line: int, call: SourceCall, trial: TrialSettings, document: FoundDocument | None = None
) -> TrialResult:
    """Build and check the record of a call."""
    if call.is_attempt:
        return NonCallRow(line, "a failed attempt, which counts only against the partner that it went to")
    sensitive = trial.profile.sensitive
    if trial.is_masked and not find_codecs(call.codec):
        # With a wrong mapping, the name of a person may be here, and a note would quote it.
        call = msgspec.structs.replace(call, codec=mask_text(call.codec))
    try:
        call = sensitive.remove_parties(call) if sensitive.is_sensitive(call) else call
        record, _, warnings = build_record(call, trial.profile, SALTS, version=trial.rules.version)
        check_valid(record, rules=trial.rules, parameters=trial.parameters, now_ms=trial.now_ms)
    except EndsInFuture as error:
        return IncompleteCall(line, error.sentence())
    except LedgerError as error:
        return RefusedCdr(line, error, find_field_value(document.document, error.where) if document is not None else "")
    private = private_fields(as_stored_in_vault(call, trial.profile.record_key), trial.profile.region)
    notes = [*warnings, f"{NEEDS_ANSWER}: {QUESTIONS[call.question].doubt}"] if call.question in QUESTIONS else warnings
    return ConvertedCall(line, record, private, notes, _explain_mos(record, call, warnings), call.question)


def _explain_mos(record: CallRecord, call: SourceCall, warnings: Sequence[str]) -> str:
    """Return text on where a record's MOS comes from, or why it has none; empty for unanswered calls and streaming."""
    quality = record.quality
    if call.stream is not None:
        return ""
    is_reconstructed = call.platform == hep_cdrs.NAME
    if quality is None:
        usual = [NO_AUDIO_NOTE if is_reconstructed else NO_FIGURES_NOTE] if record.answer_ms else []
        reasons = [text.removeprefix(LEFT_OUT_PREFIX) for text in warnings if text.startswith(LEFT_OUT_PREFIX)] or usual
        return f"none: {reasons[0]}" if reasons else ""
    if is_reconstructed and (rated := hep_cdrs.rate_call(call)) is not None:
        return rated.basis
    relay_figures = {found.average.mos_milli for found in call.qualities if found.observer is quality.observer}
    if quality.method in RTPENGINE_METHODS and quality.mean.mos_milli not in relay_figures:
        return f"calculated from the audio that was lost or missing, method {method_name(quality.method)}"
    if any(found.average.mos_milli for found in call.qualities if found.observer is quality.observer):
        return f"reported by the platform, method {method_name(quality.method)}"
    if quality.method is QualityMethod.SIMPLIFIED:
        return "calculated by the simplified formula from latency, jitter and loss"
    if (values := values_beyond_registry(record.codec)) is not None:
        return values.describe()
    if any(found.packets_expected and found.one_way_us == quality.one_way_us for found in call.qualities):
        return "calculated by G.107 from packet counts and one-way delay"
    return "calculated by G.107 from round-trip time, jitter and loss"


def _join_call_parts(parts: Sequence[tuple[PendingDocument, Source]], trial: TrialSettings) -> Iterator[TrialResult]:
    """Join CDRs that are parts of calls; yield the complete calls, and each part whose other parts are missing."""
    by_call: dict[tuple[str, ...], list[tuple[PendingDocument, Source]]] = {}
    for waiter, part in parts:
        by_call.setdefault(merge_key(part), []).append((waiter, part))
    for some in by_call.values():
        gathered = assemble_calls(some, times=JoinTimeouts(keep_ms=0), now_ms=GROUP_MS)
        for joined in gathered.calls:
            yield convert_call(min(waiter.number for waiter in joined.parts), joined.call, trial)
        for waiter, _ in gathered.dead:
            yield IncompleteCall(
                waiter.number, REPORT_NOTE if waiter.role is DocumentRole.QUALITY else MISSING_PART_NOTE
            )


def _refuse_cdr(document: FoundDocument, error: LedgerError) -> RefusedCdr:
    return RefusedCdr(document.line, error, find_field_value(document.document, error.where))


def find_field_value(document: bytes, where: str) -> str:
    """Return the value of the field that an error names; empty if the field is not found."""
    try:
        row: Any = msgspec.json.decode(document)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError, ValueError:
        return ""
    if isinstance(row, list) and len(row) == 2:
        row = row[1]
    columns = _COLUMNS.fullmatch(where)
    names = columns[1].split(", ") if columns else [where]
    if not isinstance(row, dict) or ROW_ERROR_FIELD in row:
        return ""
    values = [value for name in names if (value := NamedRow(row).find(name)) is not None]
    return ", ".join(str(value) for value in values if not isinstance(value, dict | list))
