"""Builds records from documents, without access to the disk or to earlier records.

The agent and its worker processes run the same code, with the same results for the same documents.

Source: docs/connect/agent.md, "What delivery promises".
"""

import contextlib
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import batched
from typing import Final, NamedTuple

import msgspec

from ledger.cdr import Leg
from ledger.codec import Count, TimeMs, Wire, encode
from ledger.errors import EncodingError, LedgerError
from ledger.genesis import Genesis, Parameters
from ledger.state.rule_set_cache import RuleInputs, compile_rules, rule_inputs_of
from ledger.state.state import State
from ledger.state.validation import Rules
from ledger.transaction import ITEMS_MAX
from ledgerd.agent.building.build_results import (
    BuildResult,
    BuiltRecord,
    PostponedDocument,
    PreparedRecord,
    RejectedDocument,
    SkippedAttempt,
)
from ledgerd.agent.building.call_assembly import JoinTimeouts, document_role
from ledgerd.agent.building.pending_documents import DocumentRole, PendingDocument
from ledgerd.agent.building.record_drafter import CallToBuild, RecordDrafter
from ledgerd.agent.building.routed_sides import RoutedSide
from ledgerd.agent.sources.sensitive_documents import remove_sensitive_parties
from ledgerd.agent.spool.frames import Frame
from ledgerd.cdr.platforms.amended_rows import has_side_removed
from ledgerd.cdr.platforms.asterisk_rows_of_call import ADAPTER_NAMES as ASTERISK
from ledgerd.cdr.platforms.base import Adapter, DocumentKind, FoundDocument
from ledgerd.cdr.platforms.kamailio.adapter import KamailioAdapter
from ledgerd.cdr.platforms.mapping.export_rows import EXPORT_PLATFORM, as_read_earlier
from ledgerd.cdr.platforms.masked_errors import mask_values
from ledgerd.cdr.platforms.parsed_calls import (
    SourceCall,
    SourcePart,
    counts_only_from_trunk,
    decode_call,
    merge_key,
)
from ledgerd.cdr.rows.export_ids import IDENTICAL_ROW, is_identical_row
from ledgerd.records.builder import CarrierProfile
from ledgerd.records.partners.partner_references import LINKS_SINCE_VERSION
from ledgerd.records.record_checks import EndsInFuture, TooLate, are_encoded_records_valid, check_valid
from ledgerd.records.sensitive_calls import parse_stored, read_reduced
from ledgerd.records.vault.keyed_hashes import KeyedHashes

CHUNK_DOCUMENTS: Final = 250
"""The number of documents that are built together. Their data fits into a core's cache from one step to the next."""
PREPARED_AGE_MS_MAX: Final = 60_000
"""An older record from a worker is built again, because its validity depends on the time."""
_decode_prepared: Final = msgspec.msgpack.Decoder(PreparedRecord).decode
_SEARCH_PARTS: Final = 32
"""Into how many parts calls are divided to find those with invalid records."""


@dataclass(frozen=True, slots=True)
class ChainRules:
    """The rules and parameters of the chain that an agent signs for."""

    rules: Rules
    parameters: Parameters


class AwaitedRecord(NamedTuple):
    """The record of a CDR whose sender waits for its position."""

    built: BuiltRecord
    refusal: TooLate | None
    """The error if it is too late for any new block. It does not apply if the ledger has the record already."""
    cdr: bytes
    """The CDR in its canonical form, with the parties even of a sensitive call."""
    frame: Frame
    """The CDR as a spool would have it."""


class _AwaitedCall(NamedTuple):
    wanted: CallToBuild
    cdr: bytes
    frame: Frame


class BuilderSettings(NamedTuple):
    """The settings of a record builder. They contain the member's secret."""

    adapters: Mapping[int, Adapter]
    profile: CarrierProfile
    member_id: str
    times: JoinTimeouts


class RecordBuilder:
    """Builds records for one member. No result depends on an earlier document.

    Attributes:
        settings: from these and the chain's rules, a worker process can create an equal builder.
        is_mostly_prepared: most of the latest documents came with their records.
        version: identifies this builder's settings and rules.
    """

    def __init__(
        self,
        *,
        adapters: Mapping[int, Adapter],
        profile: CarrierProfile,
        chain: ChainRules,
        member_id: str,
        times: JoinTimeouts,
    ) -> None:
        """adapters: the adapter for each kind of document."""
        self.settings = BuilderSettings(dict(adapters), profile, member_id, times)
        self.is_mostly_prepared = False
        self.version = secrets.token_bytes(8)
        self._adapters = adapters
        self._profile = profile
        self._chain = chain
        self._times = times
        self._names = KeyedHashes(profile.record_key)
        self._drafter = RecordDrafter(profile, member_id, self._names, chain.rules.version)

    def without_report_waits(self) -> RecordBuilder:
        """Return an otherwise equal builder that does not postpone a call for its quality reports."""
        no_waits = dict.fromkeys(ASTERISK, 0)
        settings = self.settings._replace(times=JoinTimeouts(self._times.keep_ms, no_waits))
        return RecordBuilder(chain=self._chain, **settings._asdict())

    def build_all(self, frames: Sequence[Frame], now_ms: int) -> list[BuildResult]:
        """Return the build result of each document, in order. ``now_ms``: the time by the ledger's clock."""
        prepared = [self._record_in(frame.prepared, now_ms) if frame.prepared else None for frame in frames]
        unprepared = [frame for frame, record in zip(frames, prepared, strict=True) if record is None]
        self.is_mostly_prepared = 2 * len(unprepared) < len(frames)
        built = iter(self._build_in_chunks(unprepared, now_ms))
        return [next(built) if record is None else record for record in prepared]

    def build_sides(self, sides: Sequence[RoutedSide], now_ms: int) -> list[BuildResult]:
        """Return the build result of each call that the router has read, in order."""
        prepared = [None if side.prepared is None else self._if_current(side.prepared, now_ms) for side in sides]
        pairs = zip(sides, prepared, strict=True)
        calls = [CallToBuild(side.call, side.bare, side.slip) for side, record in pairs if record is None]
        built = iter(self.build_records(calls, now_ms))
        return [next(built) if record is None else record for record in prepared]

    def build_for_sender(
        self, documents: Sequence[bytes], *, now_ms: int, horizon_ms: int, slip: bytes = b""
    ) -> list[AwaitedRecord | LedgerError | None]:
        """Return the record or the error of each Kamailio CDR; None for a failed attempt that needs no record.

        The CDRs have not passed through a spool, so sensitive parties are removed here, and nothing is postponed.
        horizon_ms: the chain's retention cutoff. slip: an encoded routing slip for all calls, if any.
        """
        read = [self._read_awaited(document, now_ms, slip) for document in documents]
        calls = [call for call in read if isinstance(call, _AwaitedCall)]
        made = self._build_together([call.wanted for call in calls], now_ms) if calls else ()
        records = (
            AwaitedRecord(built, None, call.cdr, call.frame)
            if isinstance(built, BuiltRecord) and not built.refusal and built.entry.setup_ms >= horizon_ms
            else self._build_with_error(call, now_ms, horizon_ms)
            for call, built in zip(calls, made, strict=True)
        )
        return [next(records) if isinstance(call, _AwaitedCall) else call for call in read]

    def _read_awaited(self, document: bytes, now_ms: int, slip: bytes) -> _AwaitedCall | LedgerError | None:
        adapter = self._adapters[DocumentKind.KAMAILIO]
        assert isinstance(adapter, KamailioAdapter)
        try:
            call = adapter.read_call(document)
        except LedgerError as error:
            return mask_values(error) if isinstance(error, EncodingError) else error
        if not (slip or self._needs_record(call)):
            return None
        cdr = call.raw.encode()
        stored = remove_sensitive_parties(self._profile.sensitive, adapter, FoundDocument(cdr, source=call))
        if stored.fault is not None:
            return stored.fault
        source = stored.source or read_reduced(stored.document)
        assert isinstance(source, SourceCall)
        frame = Frame(0, now_ms, int(DocumentKind.KAMAILIO), stored.document, slip=slip)
        return _AwaitedCall(CallToBuild.of_documents(source, source, [frame]), cdr, frame)

    def _build_with_error(self, call: _AwaitedCall, now_ms: int, horizon_ms: int) -> AwaitedRecord | LedgerError:
        """Build an invalid record again, because a sender gets the error itself, and not only its text."""
        chain = self._chain
        try:
            records, (built,) = self._drafter.draft([call.wanted])
            for record in records:
                check_valid(
                    record, rules=chain.rules, parameters=chain.parameters, now_ms=now_ms, horizon_ms=horizon_ms
                )
        except TooLate as error:
            return AwaitedRecord(built, error, call.cdr, call.frame)
        except LedgerError as error:
            return error
        return AwaitedRecord(built, None, call.cdr, call.frame)

    def _record_in(self, prepared: bytes, now_ms: int) -> BuiltRecord | None:
        try:
            return self._if_current(_decode_prepared(prepared), now_ms)
        except msgspec.DecodeError:
            return None

    def _if_current(self, prepared: PreparedRecord, now_ms: int) -> BuiltRecord | None:
        """Return a worker's record if it was built as this builder would build it now."""
        is_recent = 0 <= now_ms - prepared.built_ms <= PREPARED_AGE_MS_MAX
        return prepared.record if prepared.builder_version == self.version and is_recent else None

    def _build_in_chunks(self, frames: Sequence[Frame], now_ms: int) -> list[BuildResult]:
        outcomes: list[BuildResult] = []
        for batch in batched(frames, CHUNK_DOCUMENTS, strict=False):
            outcomes += self._build_chunk(batch, now_ms)
        return outcomes

    def _build_chunk(self, frames: Sequence[Frame], now_ms: int) -> list[BuildResult]:
        found: list[SourceCall | RejectedDocument | PostponedDocument] = []
        for frame, previous in zip(frames, (None, *frames), strict=False):
            is_other_side = previous is not None and _is_same_cdr(frame, previous) and isinstance(found[-1], SourceCall)
            found.append(found[-1] if is_other_side else self._read_call(frame))
        calls = [
            CallToBuild.of_documents(call, call, [frame])
            for call, frame in zip(found, frames, strict=True)
            if isinstance(call, SourceCall)
        ]
        made = iter(self.build_records(calls, now_ms))
        return [next(made) if isinstance(each, SourceCall) else each for each in found]

    def parse(self, document: Frame | PendingDocument) -> SourceCall | SourcePart | RejectedDocument:
        """Parse a document with the adapter of its platform; return RejectedDocument if that fails."""
        adapter = self._adapters.get(document.kind)
        if adapter is None:
            return RejectedDocument(f"unknown CDR source type {document.kind}")
        try:
            return parse_stored(adapter, document.document)
        except LedgerError as error:
            return RejectedDocument(error.sentence())
        except (ArithmeticError, LookupError, TypeError, ValueError) as error:
            # An error of an adapter must only affect one document, and not those after it.
            return RejectedDocument(f"internal error: {type(error).__name__} in adapter {adapter.name}")

    def _read_call(self, frame: Frame) -> SourceCall | RejectedDocument | PostponedDocument:
        """Parse a document; return its call, or why it is rejected or postponed."""
        source = decode_call(frame.reading, frame.document) if frame.reading else self.parse(frame)
        if isinstance(source, RejectedDocument) or (
            isinstance(source, SourceCall) and not self._times.call_wait_ms(source)
        ):
            return source
        return PostponedDocument(
            encode(list(merge_key(source))), document_role(source), self._due_ms(source, frame.time_ms)
        )

    def _due_ms(self, source: SourceCall | SourcePart, taken_ms: int) -> int:
        """Return when to check whether all documents of a call have arrived."""
        if document_role(source) is DocumentRole.QUALITY:
            return taken_ms + self._times.keep_ms
        call = source if isinstance(source, SourceCall) else source.call
        return taken_ms + (
            self._times.report_wait_ms(source.platform) if call is None else self._times.call_wait_ms(call)
        )

    def build_records(self, calls: Sequence[CallToBuild], now_ms: int) -> list[BuildResult]:
        """Return the build results of calls."""
        are_wanted = [each.slip is not None or self._needs_record(each.call) for each in calls]
        wanted = [call for call, is_wanted in zip(calls, are_wanted, strict=True) if is_wanted]
        groups = batched(wanted, ITEMS_MAX, strict=False)
        made = (result for group in groups for result in self._build_together(group, now_ms))
        results = [next(made) if is_wanted else SkippedAttempt() for is_wanted in are_wanted]
        for call, result in zip(calls, results, strict=True):
            if isinstance(result, BuiltRecord) and has_side_removed(call.bare.raw):
                result.keys_with_other_legs = self._keys_with_any_leg(call)
            # A router remembers the rows of exports itself, and holds identical ones.
            if call.slip is not None or call.bare.platform != EXPORT_PLATFORM or not isinstance(result, BuiltRecord):
                continue
            if is_identical_row(call.bare.raw):
                result.refusal = result.refusal or IDENTICAL_ROW
            if earlier := as_read_earlier(call.bare):
                with contextlib.suppress(LedgerError):
                    _, (result.earlier,) = self._drafter.draft([CallToBuild(earlier, earlier)])
        return results

    def _keys_with_any_leg(self, wanted: CallToBuild) -> tuple[bytes, ...]:
        legs = (Leg.ORIGINATING, Leg.TERMINATING, Leg.TRANSIT)
        calls = [CallToBuild(msgspec.structs.replace(wanted.call, leg=leg), wanted.bare, wanted.slip) for leg in legs]
        with contextlib.suppress(LedgerError):
            return tuple(made.entry.record_key for made in self._drafter.draft(calls)[1])
        return ()

    def _needs_record(self, call: SourceCall) -> bool:
        """Return whether a call that no router has sent gets a record."""
        if counts_only_from_trunk(call):
            linker = self._profile.pair_linker
            return self._has_partner(call) or (linker is not None and bool(linker.ends_of(call).incoming))
        return not call.is_repeat and (not call.is_attempt or self._has_partner(call))

    def _has_partner(self, call: SourceCall) -> bool:
        linking = self._profile.linking
        can_link = self._chain.rules.version >= LINKS_SINCE_VERSION
        return can_link and linking is not None and bool(linking.partner_of(call))

    def _build_together(self, calls: Sequence[CallToBuild], now_ms: int) -> Sequence[BuildResult]:
        chain = self._chain
        with contextlib.suppress(LedgerError):
            _, made = self._drafter.draft(calls)
            datas = [each.data for each in made] + [each.onward.data for each in made if each.onward]
            if are_encoded_records_valid(datas, rules=chain.rules, parameters=chain.parameters, now_ms=now_ms):
                return made
        if len(calls) == 1:
            return [self._build_one(calls[0], now_ms)]
        # At least one record is invalid. Building it alone shows why.
        step = -(-len(calls) // _SEARCH_PARTS)
        parts = batched(calls, step, strict=False)
        return [result for part in parts for result in self._build_together(part, now_ms)]

    def _build_one(self, call: CallToBuild, now_ms: int) -> BuildResult:
        chain = self._chain
        try:
            records, (made,) = self._drafter.draft([call])
            for record in records:
                check_valid(record, rules=chain.rules, parameters=chain.parameters, now_ms=now_ms)
        except EndsInFuture as error:
            return PostponedDocument(encode(list(merge_key(call.call))), DocumentRole.WHOLE, error.due_ms)
        except TooLate as error:
            made.refusal = error.sentence()
        except LedgerError as error:
            return RejectedDocument(error.sentence())
        return made


def _is_same_cdr(frame: Frame, other: Frame) -> bool:
    return (frame.document, frame.kind, frame.reading) == (other.document, other.kind, other.reading)


class RulesInForce(Wire, frozen=True):
    """The rules of the chain as far as an agent knows them."""

    decisions: Count
    """The number of decisions that the members have carried out."""
    terms: RuleInputs
    parameters: Parameters
    since_ms: TimeMs
    """When this agent began to use these rules, by its own clock. Records of documents that arrived before may follow
    the earlier rules."""


class BuilderCopy(NamedTuple):
    """What a worker needs to build records as an agent does. It contains the member's secret, but no signing key."""

    version: bytes
    settings: BuilderSettings
    in_force: RulesInForce

    def make_builder(self) -> RecordBuilder:
        """Return an equal builder. Raises ConfigError if this release does not support the rules."""
        builder = RecordBuilder(chain=compile_chain_rules(self.in_force), **self.settings._asdict())
        builder.version = self.version
        return builder


def genesis_rules(genesis: Genesis) -> RulesInForce:
    """Return the rules that the genesis file sets."""
    parameters = genesis.parameters
    return RulesInForce(0, RuleInputs(genesis.rules, parameters.carbon_basis, genesis.version), parameters, 0)


def rules_of_state(state: State) -> RulesInForce:
    """Return the rules in force in a state of the chain."""
    return RulesInForce(state.protocol.decisions, rule_inputs_of(state), state.parameters, 0)


def compile_chain_rules(in_force: RulesInForce) -> ChainRules:
    """Compile the rules by which records are built. Raises ConfigError if this release does not support them."""
    return ChainRules(compile_rules(in_force.terms), in_force.parameters)
