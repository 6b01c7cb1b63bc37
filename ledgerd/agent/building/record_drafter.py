"""Makes the records and private parts of parsed calls. ``RecordBuilder`` checks them against the chain's rules.

Each step is done for all calls before the next one, which takes a third less time than one call after the other.

A *side* is what one record is made from. Most calls have one. A transit call from customer A to supplier B has two,
which arrive in one of two ways:

- On a chain that has both partners, it is one ``CallToBuild`` with two routes. ``_sides_of`` splits it into A's side
  and B's *onward* side. That gives two records and one result, whose ``onward`` has the second.
- On the carrier's own chain, each account's side is a ``CallToBuild`` of its own, with the same ``call`` and another
  slip. That gives two records and two results. If only the energy differs, the second record's figures are copied from
  the first (``is_like_previous``).

Either way, only the first record has the call's energy, and each gets its own key, commitments and partner reference.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import msgspec

from ledger.cdr import CALL_COMMITMENT_BYTES, CallRecord, Leg, Service, call_commitments, record_keys_of_calls
from ledger.codec import encode
from ledger.commitment import PRIVATE_FIELDS
from ledger.partner_references import ORIGIN_SINCE
from ledger.rules.record_flags import flags_of
from ledgerd.agent.building.build_results import BuiltRecord, content_hash_input, national_number_warning
from ledgerd.agent.building.pending_documents import PendingDocument
from ledgerd.agent.building.transit_calls import route_by_present_trunks, split_transit_call
from ledgerd.agent.spool.frames import Frame
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.ported_numbers import locate_lrn
from ledgerd.records.builder import CarrierProfile, encoded_private_fields, fit_protocol_version, make_record
from ledgerd.records.made_up_tags import as_stored_in_vault, kept_commitment
from ledgerd.records.partners.account_tags import commitments_in_accounts
from ledgerd.records.partners.call_routes import CallRoute, RoutingSlip, decode_slip, mark_of_routes, route_with_lrn
from ledgerd.records.partners.partner_references import LINKS_SINCE_VERSION, with_reference
from ledgerd.records.sensitive_calls import round_times
from ledgerd.records.vault.entries import encode_new_entries
from ledgerd.records.vault.keyed_hashes import KeyedHashes

_NO_COMMITMENT: Final = bytes(32)
"""Stands in for the commitment to the private fields, whose salts depend on the record key."""
_NO_SLIP: Final = RoutingSlip(())
# The positions of some fields in ``_Private.values``.
_CALLER: Final = PRIVATE_FIELDS.index("caller")
_CALLEE: Final = PRIVATE_FIELDS.index("callee")
_RAW_CDR: Final = PRIVATE_FIELDS.index("raw")


class CallToBuild(msgspec.Struct, gc=False):
    """A call whose record is to be built."""

    call: SourceCall
    bare: SourceCall
    """The call without the data of quality reports. It identifies the record, so a late report makes no new one."""
    slip: RoutingSlip | None = None
    """None if no router has passed it on."""

    @classmethod
    def of_documents(
        cls, call: SourceCall, bare: SourceCall, documents: Sequence[Frame | PendingDocument]
    ) -> CallToBuild:
        """Return a call with the routing slip of its documents."""
        slip = slip_of_call(documents)
        return cls(call, bare, decode_slip(slip) if slip else None)


def slip_of_call(documents: Sequence[Frame | PendingDocument]) -> bytes:
    """Return the routing slip of the call in some documents; empty if it has none."""
    return next((document.slip for document in documents if document.slip), b"")


class _Side(msgspec.Struct, gc=False):
    """All that one record is made from."""

    call: SourceCall
    """What the public record is made from. It has the side's partner, and the Call-ID that identifies the record,
    which has a suffix in a later generation or on the onward side of a loop."""
    source: SourceCall
    """What the private fields are made from. It has the real Call-ID. An onward side has that of the first side."""
    bare: SourceCall
    """The call without quality reports. The hash of its CDR tells a resent CDR from a different one."""
    profile: CarrierProfile
    route: CallRoute | None = None
    parties: tuple[str, str] = ("", "")
    """The caller and the callee as the side's trunk understood them; each is empty to take it from the CDR."""
    is_like_previous: bool = False
    """The previous side is of the same call, and has the same figures apart from the energy."""
    only_end: str = ""
    """INCOMING or OUTGOING if the call's other end has a record of its own."""


class _Private(msgspec.Struct, gc=False):
    """What the vault stores of a side, besides its route."""

    values: list[bytes]
    """The encoded private fields, in the order of ``PRIVATE_FIELDS``."""
    content: bytes
    """The input of the CDR's content hash."""
    lrn_at: int | None
    """Where the CDR has the routing number (LRN) of a ported callee; see ``locate_lrn``."""


class _Draft(msgspec.Struct, gc=False):
    """A record without its commitments and its partner reference."""

    record: CallRecord
    warning: str
    flags: list[str]
    warnings: tuple[str, ...] = ()


class RecordDrafter:
    """Makes the records of one member."""

    def __init__(self, profile: CarrierProfile, member_id: str, names: KeyedHashes, version: int) -> None:
        """version: the chain's version of the protocol."""
        self._profile = profile
        self._member_id = member_id
        self._names = names
        self._version = version
        self._linking = profile.linking if version >= LINKS_SINCE_VERSION else None
        self._pair_linker = profile.pair_linker if version >= LINKS_SINCE_VERSION else None
        self._profiles: dict[tuple[Leg | None, Service | None, bool], CarrierProfile] = {}

    def draft(self, calls: Sequence[CallToBuild]) -> tuple[list[CallRecord], list[BuiltRecord]]:
        """Return the records of calls, and their build results. A transit call may have two records and one result.

        Raises LedgerError if a record cannot be built.
        """
        sides = list[_Side]()
        onward_sides = dict[int, _Side]()
        previous_routed_call = None
        for place, wanted in enumerate(calls):
            side, onward = self._sides_of(wanted)
            if wanted.call is previous_routed_call:
                side.is_like_previous = _can_copy_figures(wanted.call, side, sides[-1])
            sides.append(side)
            is_routed_to_partner = wanted.slip is not None and side.route is not None
            previous_routed_call = wanted.call if is_routed_to_partner else None
            if onward is not None:
                onward_sides[place] = onward

        # The onward sides come last, so the first results are in the order of ``calls``.
        records, made = self._draft_sides([*sides, *onward_sides.values()])
        for place, onward_record in zip(onward_sides, made[len(calls) :], strict=True):
            made[place].onward = onward_record
        return records, made[: len(calls)]

    def _sides_of(self, wanted: CallToBuild) -> tuple[_Side, _Side | None]:
        """Return the first side of a call, and that of its onward record if this chain has both partners."""
        call = wanted.call
        bare = wanted.bare
        slip = wanted.slip or _NO_SLIP
        if call.is_sensitive:
            # Only the call that the record is built from has its times rounded.
            call, bare = (self._profile.sensitive.remove_parties(each) for each in (call, bare))
            call = round_times(call)
        if self._linking is None:
            return _Side(call, call, bare, self._profile_of(call, None, has_energy=True)), None
        routed, routes = route_by_present_trunks(call, self._linking) if wanted.slip is None else (call, slip.routes)
        leg = slip.leg
        parties = slip.parties(0)
        profile = self._profile_of(call, leg, has_energy=not slip.is_further_side)
        first, onward = split_transit_call(routed, routes, profile.leg)
        side = _Side(_in_generation(first, slip), first, bare, profile, routes[0] if routes else None, parties)
        if onward is None or call.stream is not None:
            return side, None
        caller, callee = slip.parties(1)
        profile = self._profile_of(call, leg, has_energy=False)
        side.only_end = INCOMING
        onward_parties = caller, callee or parties[1]
        return side, _Side(
            _in_generation(onward, slip), first, bare, profile, routes[1], onward_parties, only_end=OUTGOING
        )

    def _draft_sides(self, sides: Sequence[_Side]) -> tuple[list[CallRecord], list[BuiltRecord]]:
        profile = self._profile
        calls = [side.call for side in sides]
        known_as = call_commitments(profile.record_key, [(one.call_id, one.from_tag, one.invite_cseq) for one in calls])
        for place, side in enumerate(sides):
            if side.call.is_sensitive:
                known_as[place] = kept_commitment(side.call, side.source) or known_as[place]
        if profile.linking is not None and profile.linking.tags_accounts:
            known_as = commitments_in_accounts(known_as, [call.partner for call in calls])
        drafts = self._make_records(sides)
        keys = record_keys_of_calls(self._member_id, zip(known_as, [each.record.leg for each in drafts], strict=True))
        private = self._read_private(sides)
        values = [part.values for part in private]
        entries, commitments = encode_new_entries(
            self._names,
            values=values,
            record_keys=keys,
            setups_ms=[draft.record.setup_ms for draft in drafts],
            documents=[part.content for part in private],
            routes=[route_with_lrn(side.route, part.lrn_at) for side, part in zip(sides, private, strict=True)],
        )
        records = [
            msgspec.structs.replace(draft.record, party_commitment=commitment, call_commitment=name)
            for draft, commitment, name in zip(drafts, commitments, known_as, strict=True)
        ]
        if (linker := self._pair_linker) is not None:
            records = [
                with_reference(record, linker.link_of(side.source, key, side.only_end))
                for record, side, key in zip(records, sides, keys, strict=True)
            ]
        # The link of an agreement replaces a pair link.
        if self._linking is not None:
            callers = [fields[_CALLER] for fields in values] if self._version >= ORIGIN_SINCE else []
            records = self._linking.add_references(
                records,
                keys,
                calls,
                [fields[_CALLEE] for fields in values],
                callers,
                mark_of=lambda place: mark_of_routes(entries[place].routes, drafts[place].record.leg),
            )
        return records, [
            BuiltRecord(
                encode(record),
                entry,
                draft.warning or national_number_warning(fields, profile),
                draft.flags,
                warnings=draft.warnings,
            )
            for record, draft, entry, fields in zip(records, drafts, entries, values, strict=True)
        ]

    def _read_private(self, sides: Sequence[_Side]) -> list[_Private]:
        """Return what the vault stores of each side. Sides of one call with the same numbers share it."""
        private = list[_Private]()
        previous = None
        for side in sides:
            if previous is not None and side.bare is previous.bare and side.parties == previous.parties:
                private.append(private[-1])
                continue
            stored = side.source
            if stored.is_sensitive:
                stored = as_stored_in_vault(stored, self._profile.record_key)
            values = encoded_private_fields(stored, self._profile.region, side.parties)
            previous = side
            lrn_at = locate_lrn(side.source, called=values[_CALLEE], cdr=values[_RAW_CDR])
            private.append(_Private(values, _content_of(side.bare), lrn_at))
        return private

    def _make_records(self, sides: Sequence[_Side]) -> list[_Draft]:
        drafts = list[_Draft]()
        for side in sides:
            # A record with a warning is not copied, so that each side gets the warning that applies to it.
            if side.is_like_previous and not (previous := drafts[-1]).warning:
                drafts.append(_Draft(msgspec.structs.replace(previous.record, energy=None), "", previous.flags))
                continue
            record, warnings = make_record(
                side.call, side.profile, _NO_COMMITMENT, _NO_COMMITMENT[:CALL_COMMITMENT_BYTES]
            )
            record = fit_protocol_version(record, self._version)
            flags = [flag.name for flag in flags_of(record)]
            drafts.append(_Draft(record, warnings[0] if warnings else "", flags, tuple(warnings)))
        return drafts

    def _profile_of(self, call: SourceCall, leg: Leg | None, *, has_energy: bool) -> CarrierProfile:
        """Return the carrier's profile with the leg and the service of a call. leg: the one that its trunks show."""
        name = call.leg or leg, call.service, has_energy
        profile = self._profiles.get(name)
        if profile is None:
            profile = self._profiles[name] = replace(
                self._profile,
                leg=call.leg or leg or self._profile.leg,
                service=self._profile.service if call.service is None else call.service,
                energy=self._profile.energy if has_energy else None,
            )
        return profile


def _can_copy_figures(call: SourceCall, side: _Side, previous: _Side) -> bool:
    """Return whether a further side of a call may take the figures of the previous side's record, less the energy."""
    # ``outgoing`` gives the supplier's side its own cause and quality.
    is_plain_call = call.outgoing is None and call.stream is None and not call.is_sensitive
    # The leg decides, for example, which packets count as sent and which as received.
    has_same_leg = side.profile.leg is previous.profile.leg
    return is_plain_call and has_same_leg and side.profile.energy is None


def _in_generation(call: SourceCall, slip: RoutingSlip) -> SourceCall:
    """Return a call with the Call-ID for its record key and partner reference. Its private part keeps the real one."""
    return msgspec.structs.replace(call, call_id=f"{call.call_id}\0{slip.generation}") if slip.generation else call


def _content_of(call: SourceCall) -> bytes:
    return content_hash_input(call.platform, call.raw).encode("utf-8", "surrogatepass")
