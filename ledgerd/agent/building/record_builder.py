"""Builds records from documents, without access to the disk or to earlier records.

The agent and its worker processes run the same code, with the same results for the same documents.

Source: docs/connect/agent.md, "What delivery promises".
"""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import repeat
from typing import Final, NamedTuple, cast

import msgspec

from ledger.cdr import CallRecord, Leg, Service, call_commitments
from ledger.codec import Count, TimeMs, Wire, encode
from ledger.errors import LedgerError
from ledger.genesis import Genesis, Parameters
from ledger.partner_references import ORIGIN_SINCE
from ledger.rules.record_flags import flags_of
from ledger.state.rule_set_cache import RuleInputs, compile_rules
from ledger.state.validation import Rules, record_keys
from ledgerd.agent.building.build_results import (
    BuildResult,
    BuiltRecord,
    PostponedDocument,
    PreparedRecord,
    RejectedDocument,
    SkippedAttempt,
    content_hash_input,
    national_number_warning,
)
from ledgerd.agent.building.call_assembly import JoinTimeouts, document_role
from ledgerd.agent.building.kamailio_record_builder import KamailioRecordBuilder
from ledgerd.agent.building.pending_documents import DocumentRole, PendingDocument
from ledgerd.agent.building.transit_calls import route_by_present_trunks, split_transit_call
from ledgerd.agent.spool.frames import Frame
from ledgerd.cdr.account_tags import commitment_in_account
from ledgerd.cdr.builder import CarrierProfile, encoded_private_fields, fit_protocol_version, make_record
from ledgerd.cdr.call_routes import CallRoute, RoutingSlip, decode_slip, stored_route
from ledgerd.cdr.partner_references import LINKS_SINCE_VERSION
from ledgerd.cdr.platforms.base import Adapter, DocumentKind
from ledgerd.cdr.platforms.parsed_calls import SourceCall, SourcePart, decode_call, merge_key
from ledgerd.cdr.record_checks import EndsInFuture, TooLate, are_encoded_records_valid, are_valid, check_valid
from ledgerd.cdr.sensitive_calls import parse_stored, round_times
from ledgerd.vault.entries import encode_new_entries
from ledgerd.vault.keyed_hashes import KeyedHashes

CHUNK_DOCUMENTS: Final = 250
"""The number of documents that are built together. Their data fits into a core's cache from one step to the next."""
PREPARED_AGE_MS_MAX: Final = 60_000
"""An older record from a worker is built again, because its validity depends on the time."""
_decode_prepared: Final = msgspec.msgpack.Decoder(PreparedRecord).decode
_KAMAILIO: Final = int(DocumentKind.KAMAILIO)
_NO_COMMITMENT: Final = bytes(32)
"""Stands in for the commitment to the private fields, whose salts depend on the record key."""


@dataclass(frozen=True, slots=True)
class ChainRules:
    """The rules and parameters of the chain that an agent signs for."""

    rules: Rules
    parameters: Parameters


class BuilderSettings(NamedTuple):
    """The settings of a record builder. They contain the member's secret."""

    adapters: Mapping[int, Adapter]
    profile: CarrierProfile
    member_id: str
    times: JoinTimeouts


class CallToBuild(NamedTuple):
    """A call whose record is to be built."""

    call: SourceCall
    bare: SourceCall
    """The call without the data of quality reports. It identifies the record, so a late report makes no new one."""
    slip: bytes = b""
    """As in ``Frame``."""


def slip_of_call(documents: Sequence[Frame | PendingDocument]) -> bytes:
    """Return the routing slip of the call in some documents; empty if it has none."""
    return next((document.slip for document in documents if document.slip), b"")


class RecordBuilder:
    """Builds records for one member. No result depends on an earlier document.

    Attributes:
        settings: from these and the chain's rules, a worker process can create an equal builder.
        is_mostly_ordinary: most of the latest documents were built in C.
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
        self.is_mostly_ordinary = self.is_mostly_prepared = False
        self.version = secrets.token_bytes(8)
        self._adapters = adapters
        self._profile = profile
        self._profiles: dict[tuple[Leg | None, Service | None, bool], CarrierProfile] = {}
        self._chain = chain
        self._member_id = member_id
        self._times = times
        self._names = KeyedHashes(profile.record_key)
        kamailio = adapters.get(DocumentKind.KAMAILIO)
        is_whole = kamailio is not None and not times.report_wait_ms(kamailio.name)
        version = chain.rules.version
        self._quick = KamailioRecordBuilder(kamailio, profile, member_id, self._names, version) if is_whole else None

    def build_all(self, frames: Sequence[Frame], now_ms: int) -> list[BuildResult]:
        """Return the build result of each document, in order. ``now_ms``: the time by the ledger's clock."""
        prepared = [self._prepared_record(frame, now_ms) if frame.prepared else None for frame in frames]
        unprepared = [frame for frame, record in zip(frames, prepared, strict=True) if record is None]
        self.is_mostly_prepared = 2 * len(unprepared) < len(frames)
        built = iter(self._build_in_chunks(unprepared, now_ms))
        return [next(built) if record is None else record for record in prepared]

    def _prepared_record(self, frame: Frame, now_ms: int) -> BuiltRecord | None:
        """Return a worker's record if it was built as this builder would build it now."""
        try:
            prepared = _decode_prepared(frame.prepared)
        except msgspec.DecodeError:
            return None
        has_same_inputs = prepared.builder_version == self.version and prepared.slip == frame.slip
        is_recent = 0 <= now_ms - prepared.built_ms <= PREPARED_AGE_MS_MAX
        return prepared.record if has_same_inputs and is_recent else None

    def _build_in_chunks(self, frames: Sequence[Frame], now_ms: int) -> list[BuildResult]:
        outcomes: list[BuildResult] = []
        for first in range(0, len(frames), CHUNK_DOCUMENTS):
            chunk = frames[first : first + CHUNK_DOCUMENTS]
            quick = self._build_ordinary(chunk, now_ms)
            unusual = [frame for frame, made in zip(chunk, quick, strict=True) if made is None]
            self.is_mostly_ordinary = 4 * len(unusual) < len(chunk)
            if not unusual:
                outcomes += cast("list[BuiltRecord]", quick)
                continue
            rest = iter(self._build_unusual(unusual, now_ms))
            outcomes += [next(rest) if made is None else made for made in quick]
        return outcomes

    def _build_ordinary(self, frames: Sequence[Frame], now_ms: int) -> Sequence[BuiltRecord | None]:
        """Return the build results of ordinary documents, None for each that ``_build_unusual`` has to build."""
        if self._quick is None or not any(frame.kind == _KAMAILIO for frame in frames):
            return [None] * len(frames)
        documents = [frame.document if frame.kind == _KAMAILIO else b"" for frame in frames]
        datas, made = self._quick.draft(documents, [frame.slip for frame in frames])
        check = partial(
            are_encoded_records_valid, rules=self._chain.rules, parameters=self._chain.parameters, now_ms=now_ms
        )
        if not datas or check(datas):
            return made
        # The general procedure finds out what is wrong with the invalid ones.
        return [record if record is not None and check([record.data]) else None for record in made]

    def _build_unusual(self, frames: Sequence[Frame], now_ms: int) -> list[BuildResult]:
        found: list[SourceCall | RejectedDocument | PostponedDocument] = []
        for frame, previous in zip(frames, (None, *frames), strict=False):
            is_other_side = previous is not None and _is_same_cdr(frame, previous) and isinstance(found[-1], SourceCall)
            found.append(found[-1] if is_other_side else self._read_call(frame))
        calls = [
            CallToBuild(call, call, frame.slip)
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
        are_wanted = [bool(slip) or self._needs_record(call) for call, _, slip in calls]
        wanted = [call for call, is_wanted in zip(calls, are_wanted, strict=True) if is_wanted]
        made = iter(self._build_together(wanted, now_ms))
        return [next(made) if is_wanted else SkippedAttempt() for is_wanted in are_wanted]

    def _needs_record(self, call: SourceCall) -> bool:
        """Return whether a call that no router has sent gets a record."""
        return not call.is_repeat and (not call.is_attempt or self._has_partner(call))

    def _has_partner(self, call: SourceCall) -> bool:
        linking = self._profile.linking
        can_link = self._chain.rules.version >= LINKS_SINCE_VERSION
        return can_link and linking is not None and bool(linking.partner_of(call))

    def _build_together(self, calls: Sequence[CallToBuild], now_ms: int) -> list[BuildResult]:
        chain = self._chain
        with contextlib.suppress(LedgerError):
            records, made = self._draft(calls)
            if are_valid(records, rules=chain.rules, parameters=chain.parameters, now_ms=now_ms):
                return list(made)
        # At least one record is invalid. Building them one by one shows which, and why.
        return [self._build_one(call, now_ms) for call in calls]

    def _build_one(self, call: CallToBuild, now_ms: int) -> BuildResult:
        chain = self._chain
        try:
            records, (made,) = self._draft([call])
            for record in records:
                check_valid(record, rules=chain.rules, parameters=chain.parameters, now_ms=now_ms)
        except EndsInFuture as error:
            return PostponedDocument(encode(list(merge_key(call.call))), DocumentRole.WHOLE, error.due_ms)
        except TooLate as error:
            made.refusal = error.sentence()
        except LedgerError as error:
            return RejectedDocument(error.sentence())
        return made

    def _draft(self, calls: Sequence[CallToBuild]) -> tuple[list[CallRecord], list[BuiltRecord]]:
        """Return the records of calls and their build results, not yet checked against the rules.

        A transit call has two records and one result. Raises LedgerError if a record cannot be built.
        """
        legs = [self._without_parties((call, bare)) if call.is_sensitive else (call, bare) for call, bare, _ in calls]
        profiles = [self._profile_of(call) for call, _ in legs]
        linking, transit_places = self._profile.linking, list[int]()
        leg_routes: list[CallRoute | None] = [None] * len(calls)
        parties = [("", "")] * len(calls)
        generations = [0] * len(calls)
        if linking is not None and self._chain.rules.version >= LINKS_SINCE_VERSION:
            for place, ((call, bare), (_, _, encoded)) in enumerate(zip(legs[:], calls, strict=True)):
                slip = decode_slip(encoded) if encoded else RoutingSlip(())
                routed, routes = (call, slip.routes) if encoded else route_by_present_trunks(call, linking)
                parties[place], generations[place] = slip.parties(0), slip.generation
                if slip.is_further_side:
                    profiles[place] = self._profile_of(call, has_energy=False)
                first, onward = split_transit_call(routed, routes, profiles[place].leg)
                legs[place], leg_routes[place] = (first, bare), routes[0] if routes else None
                if onward is not None and call.stream is None:
                    transit_places.append(place)
                    legs.append((onward, bare))
                    profiles.append(self._profile_of(call, has_energy=False))
                    leg_routes.append(routes[1])
                    caller, callee = slip.parties(1)
                    parties.append((caller, callee or parties[place][1]))
        sources = [legs[place][0] for place in (*range(len(calls)), *transit_places)]
        values = list(map(encoded_private_fields, sources, repeat(self._profile.region), parties))
        generations += [generations[place] for place in transit_places]
        legs = [(_in_generation(call, number), bare) for (call, bare), number in zip(legs, generations, strict=True)]
        stored = list(map(stored_route, leg_routes, sources, values))
        records, made = self._draft_legs(legs, profiles, stored, values)
        for place, onward_record in zip(transit_places, made[len(calls) :], strict=True):
            made[place].onward = onward_record
        return records, made[: len(calls)]

    def _draft_legs(
        self,
        calls: Sequence[tuple[SourceCall, SourceCall]],
        profiles: Sequence[CarrierProfile],
        routes: Sequence[str],
        values: list[list[bytes]],
    ) -> tuple[list[CallRecord], list[BuiltRecord]]:
        """Return one record and one build result for each call. values: the private fields of each.

        Each step is done for all calls before the next step, which takes a third less time than one call after the
        other.
        """
        names = self._names
        known_as = call_commitments(
            self._profile.record_key, [(call.call_id, call.from_tag, call.invite_cseq) for call, _ in calls]
        )
        linking = self._profile.linking
        if linking is not None and linking.tags_accounts:
            known_as = list(map(commitment_in_account, known_as, [call.partner for call, _ in calls]))
        drafts = [
            make_record(call, profile, _NO_COMMITMENT, name)
            for (call, _), profile, name in zip(calls, profiles, known_as, strict=True)
        ]
        records = [fit_protocol_version(record, self._chain.rules.version) for record, _ in drafts]
        documents = [content_hash_input(bare.platform, bare.raw).encode("utf-8", "surrogatepass") for _, bare in calls]
        keys, setups_ms = record_keys(self._member_id, records), [record.setup_ms for record in records]
        entries, commitments = encode_new_entries(
            names, values=values, record_keys=keys, setups_ms=setups_ms, documents=documents, routes=routes
        )
        records = [
            msgspec.structs.replace(record, party_commitment=commitment)
            for record, commitment in zip(records, commitments, strict=True)
        ]
        if linking is not None and self._chain.rules.version >= LINKS_SINCE_VERSION:
            origins = [own[0] for own in values] if self._chain.rules.version >= ORIGIN_SINCE else []
            known = [call for call, _ in calls]
            records = linking.add_references(records, keys, known, [own[1] for own in values], origins)
        flags = [[flag.name for flag in flags_of(record)] for record in records]
        return records, [
            BuiltRecord(
                encode(record), entry, warnings[0] if warnings else national_number_warning(parties, self._profile), own
            )
            for record, (_, warnings), entry, own, parties in zip(records, drafts, entries, flags, values, strict=True)
        ]

    def _without_parties(self, call: tuple[SourceCall, SourceCall]) -> tuple[SourceCall, SourceCall]:
        """Return a sensitive call, such as to a helpline, without caller and callee, and with rounded times.

        call: the call with, and without, the data of its quality reports. Only the first has its times rounded, because
        the record is built from it.
        """
        whole, bare = (self._profile.sensitive.remove_parties(each) for each in call)
        return round_times(whole), bare

    def _profile_of(self, call: SourceCall, *, has_energy: bool = True) -> CarrierProfile:
        """Return the carrier's profile with the leg and the service that the platform reported for this call."""
        name = call.leg, call.service, has_energy
        profile = self._profiles.get(name)
        if profile is None:
            leg, service = call.leg, call.service
            profile = replace(
                self._profile,
                leg=self._profile.leg if leg is None else leg,
                service=self._profile.service if service is None else service,
                energy=self._profile.energy if has_energy else None,
            )
            self._profiles[name] = profile
        return profile


def _in_generation(call: SourceCall, generation: int) -> SourceCall:
    """Return a call with the Call-ID for its record key and partner reference. Its private part keeps the real one."""
    return msgspec.structs.replace(call, call_id=f"{call.call_id}\0{generation}") if generation else call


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


def compile_chain_rules(in_force: RulesInForce) -> ChainRules:
    """Compile the rules by which records are built. Raises ConfigError if this release does not support them."""
    return ChainRules(compile_rules(in_force.terms), in_force.parameters)
