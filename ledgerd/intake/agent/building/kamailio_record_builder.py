"""Builds the records of ordinary Kamailio CDRs in bulk: it takes a third of the time of ``RecordBuilder``.

Unusual CDRs, transit calls, and CDRs that ``ledgerd.intake.cdr.kamailio_records`` does not support are left to
``RecordBuilder``.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import compress, repeat, zip_longest
from typing import Final

from ledger.batch_crypto import hmac_each
from ledger.cdr import CALL_COMMITMENT_BYTES, CallRecord, Leg, read_records, record_keys_of_calls
from ledger.codec import decode_noncanonical, encode
from ledger.partner_references import ORIGIN_SINCE
from ledger.rules.record_flags import flags_of
from ledgerd.intake.agent.building.build_results import BuiltRecord, content_hash_input, national_number_warning
from ledgerd.intake.cdr.account_tags import commitments_in_accounts
from ledgerd.intake.cdr.builder import CarrierProfile
from ledgerd.intake.cdr.call_routes import (
    CallRoute,
    RoutingSlip,
    decide_routes,
    decode_slip,
    mark_of_routes,
    stored_route,
)
from ledgerd.intake.cdr.kamailio_records import COMMITMENT_HEADER, Drafter, DraftRecord, record_heads
from ledgerd.intake.cdr.partner_references import LINKS_SINCE_VERSION, PartnerReferences
from ledgerd.intake.cdr.platforms.base import Adapter
from ledgerd.intake.cdr.platforms.kamailio import adapter as kamailio
from ledgerd.intake.cdr.platforms.kamailio.adapter import KamailioAdapter
from ledgerd.intake.cdr.platforms.parsed_calls import SourceCall
from ledgerd.intake.cdr.ported_numbers import may_have_lrn
from ledgerd.intake.cdr.trunks.call_sides import CallSides
from ledgerd.intake.vault.entries import encode_new_entries
from ledgerd.intake.vault.keyed_hashes import KeyedHashes

_read_cdr: Final = KamailioAdapter().read_call
_Variant = tuple[Leg | None, bool]
"""The leg that a call's trunks show, and whether another of its records has its energy."""
_UNROUTED: Final[_Variant] = None, False


class KamailioRecordBuilder:
    """Builds the records of ordinary Kamailio CDRs for one member."""

    def __init__(
        self, adapter: Adapter | None, profile: CarrierProfile, member_id: str, names: KeyedHashes, version: int
    ) -> None:
        """version: the chain's version of the protocol."""
        self._method = adapter.method if isinstance(adapter, KamailioAdapter) else None
        self._drafters: dict[_Variant, Drafter] = {}
        self._profile = profile
        self._record_key = profile.record_key
        self._linking = profile.linking if version >= LINKS_SINCE_VERSION else None
        self._has_origins = version >= ORIGIN_SINCE
        self._member_id = member_id
        self._names = names
        self._heads = record_heads(profile)
        self._known_by = content_hash_input(kamailio.NAME, "").encode()

    def draft(
        self, documents: Sequence[bytes], slips: Sequence[bytes] = ()
    ) -> tuple[list[bytes], list[BuiltRecord | None]]:
        """Return the encoded records of ordinary documents, and the build result of every document.

        The records are not yet checked against the chain's rules. A document that ``RecordBuilder`` has to build has no
        encoded record, and its result is None. slips: the routing slip of each document, as in ``Frame``.
        """
        routed = [decode_slip(slip) if slip else None for slip in slips] if self._linking is not None else []
        drafts = self._draft_in_c(list(documents), routed)
        routes: list[tuple[CallRoute, ...]] = []
        if self._linking is not None:
            decided = [
                None if draft is None else _routes_unless_transit(self._linking, draft[0], draft[2], slip)
                for draft, slip in zip_longest(drafts, routed, fillvalue=None)
            ]
            drafts = [None if own is None else draft for draft, own in zip(drafts, decided, strict=True)]
            routes = [own for own in decided if own is not None]
        found = [draft for draft in drafts if draft is not None]
        if not found:
            return [], [None] * len(documents)
        names = self._names
        heads = self._heads
        # Transposed, so that each step below is one call for all records.
        private, identities, setups_ms, legs, may_have_flags, tails = map(list, zip(*found, strict=True))
        callers, callees, _, _, _, _, raws = map(list, zip(*private, strict=True))
        known_as = hmac_each(self._record_key, b"", identities, CALL_COMMITMENT_BYTES)
        if self._linking is not None and self._linking.tags_accounts:
            known_as = commitments_in_accounts(known_as, [own[0].partner if own else "" for own in routes])
        keys = record_keys_of_calls(self._member_id, list(zip(known_as, legs, strict=True)))
        entries, commitments = encode_new_entries(
            names,
            values=private,
            record_keys=keys,
            setups_ms=setups_ms,
            documents=[self._known_by + raw for raw in raws],
            routes=list(map(self._stored_route, routes, private, strict=False)) or [""] * len(found),
        )
        datas = list(
            map(b"".join, zip(map(heads.__getitem__, legs), commitments, repeat(COMMITMENT_HEADER), known_as, tails))
        )
        if self._linking is not None:
            known = list(map(_call_for_partner_references, private, setups_ms, routes, strict=False))
            # The records were just encoded in canonical form, so this need not be checked.
            records = [decode_noncanonical(data, CallRecord) for data in datas]
            linked = self._linking.add_references(
                records,
                keys,
                known,
                callees,
                callers if self._has_origins else (),
                mark_of=lambda place: mark_of_routes(entries[place].routes, legs[place]),
            )
            datas = [
                data if record is before else encode(record)
                for data, record, before in zip(datas, linked, records, strict=True)
            ]
        warnings = map(national_number_warning, private, repeat(self._profile))
        flags = [
            _flag_names(data) if is_possible else [] for data, is_possible in zip(datas, may_have_flags, strict=True)
        ]
        made = map(BuiltRecord, datas, entries, warnings, flags, strict=False)
        return datas, [None if draft is None else next(made) for draft in drafts]

    def _stored_route(self, routes: Sequence[CallRoute], private: list[bytes]) -> str:
        if not routes:
            return ""
        # The C code does not read the LRN.
        return stored_route(routes[0], _read_cdr(private[6]) if may_have_lrn(private[6]) else None, private)

    def _draft_in_c(self, documents: list[bytes], slips: Sequence[RoutingSlip | None]) -> list[DraftRecord | None]:
        """Return the drafts of documents, each by the profile that its slip asks for."""
        variants = [(slip.leg, slip.is_further_side) if slip else _UNROUTED for slip in slips]
        parties = [("", "") if slip is None else slip.parties(0) for slip in slips]
        if len(distinct := set(variants) or {_UNROUTED}) == 1:
            return self._drafter_for(distinct.pop()).draft(documents, parties)
        drafts = {}
        for variant in distinct:
            chosen = [each == variant for each in variants]
            own = self._drafter_for(variant).draft(list(compress(documents, chosen)), list(compress(parties, chosen)))
            drafts[variant] = iter(own)
        return [next(drafts[variant]) for variant in variants]

    def _drafter_for(self, variant: _Variant) -> Drafter:
        if variant not in self._drafters:
            leg, is_further_side = variant
            profile = self._profile
            profile = replace(profile, leg=leg or profile.leg, energy=None if is_further_side else profile.energy)
            self._drafters[variant] = Drafter(profile, self._method)
        return self._drafters[variant]


def _routes_unless_transit(
    linking: PartnerReferences, private: list[bytes], setup_ms: int, slip: RoutingSlip | None
) -> tuple[CallRoute, ...] | None:
    """Return the route of a call, if it has a partner; None if it may have two, or needs a generation."""
    if slip is not None:
        return slip.routes if len(slip.routes) < 2 and not slip.generation else None
    sides = CallSides(private[5].decode(), private[6].decode(), setup_ms=setup_ms)
    first, onward, is_ambiguous = linking.find_partners(sides)
    if onward or is_ambiguous:
        return None
    return decide_routes(linking, sides, [first]) if first else ()


def _flag_names(data: bytes) -> list[str]:
    return [flag.name for record in read_records([data]) for flag in flags_of(record)]


def _call_for_partner_references(private: list[bytes], setup_ms: int, routes: Sequence[CallRoute]) -> SourceCall:
    """Return the fields of a call from which partner references are computed."""
    call_id = private[2].decode()
    address = private[5].decode()
    raw = private[6].decode()
    partner = routes[0].partner if routes else ""
    return SourceCall(
        platform=kamailio.NAME, call_id=call_id, raw=raw, source_address=address, setup_ms=setup_ms, partner=partner
    )
