"""Gives records their pair links, by a node's trunks.

These trunks change nothing else. If they chose a record's leg or split a call, as billing's do, a CDR that is sent
again after a change of trunks would count twice, and every member could see which calls are interconnected.

Source: docs/operate/pairs.md, "Add a trunk".
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from ledger.pair_links import (
    INCOMING_HALF,
    OUTGOING_HALF,
    DirectionKeys,
    LinkHalf,
    direction_keys,
    filler_key_of,
    hash_call_id,
    hash_number,
    make_filler,
    make_half,
    pair_key_of,
    record_name,
)
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.quality.relayed_audio import has_misleading_counters
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.declarations import TrunkDeclaration, rules_of_declaration
from ledgerd.cdr.trunks.matching import TrunkMatcher

EXACT_STEP_MS_MAX: Final = 1_000
"""Times in coarser steps count as rounded."""
_KEPT_ENDS: Final = re.compile(r',"pair_ends":"([a-z0-9-]*)>([a-z0-9-]*)"')
"""Matches the field in which the document of a sensitive call names the members at its ends."""


class PairTrunk(TrunkDeclaration, frozen=True, kw_only=True):
    """A trunk of a node."""

    changes_call_ids: bool = False
    """Something on this trunk changes Call-IDs, so links also get one byte of a hash of the called number."""


class CallEnds(NamedTuple):
    """The members that a call came from and went to; each is empty if no trunk names one."""

    incoming: str = ""
    outgoing: str = ""
    numbered_sides: tuple[str, ...] = ()
    """The sides whose trunk changes Call-IDs."""

    def as_text(self) -> str:
        """Return the members as a sensitive call's document keeps them; empty if there are none."""
        return f"{self.incoming}>{self.outgoing}" if self.incoming or self.outgoing else ""


def without_kept_ends(document: str) -> str:
    """Return a document as it would be without trunks, so that it is recognised if it is sent again."""
    return _KEPT_ENDS.sub("", document) if '"sensitive_call":' in document else document


def match_pair_trunks(trunks: Mapping[str, PairTrunk], member_id: str) -> TrunkMatcher:
    """Return the matcher of a member's trunks. Raises ConfigError."""
    return TrunkMatcher(
        [rule for name, trunk in trunks.items() for rule in rules_of_declaration(name, trunk)], member_id
    )


class PairLinker:
    """Makes the pair links of one member."""

    def __init__(
        self,
        trunks: Mapping[str, PairTrunk],
        public_keys: Mapping[str, bytes],
        *,
        member_id: str,
        member_secret: bytes,
        chain_id: bytes,
    ) -> None:
        """public_keys: the pair keys of other members. Raises ConfigError for an invalid trunk."""
        self._matcher = match_pair_trunks(trunks, member_id)
        self._numbered_trunks = {name for name, trunk in trunks.items() if trunk.changes_call_ids}
        self._filler_key = filler_key_of(member_secret, chain_id)
        key = pair_key_of(member_secret, chain_id)
        self._keys: dict[str, DirectionKeys] = {
            partner: direction_keys(key, public_keys[partner], chain_id, (member_id, partner))
            for partner in {trunk.partner for trunk in trunks.values()} & public_keys.keys()
        }

    def ends_of(self, call: SourceCall) -> CallEnds:
        """Return the members at the ends of a call."""
        if call.is_sensitive and (kept := _KEPT_ENDS.search(call.raw)):
            return CallEnds(kept[1], kept[2])
        matched = self._matcher.match(CallSides.of_call(call)).trunks
        rules = {trunk.side: trunk.rule for trunk in matched if not trunk.rivals}
        incoming, outgoing = (rules[side].partner if side in rules else "" for side in (INCOMING, OUTGOING))
        numbered = tuple(side for side, rule in rules.items() if rule.name in self._numbered_trunks)
        return CallEnds(incoming, outgoing, () if call.is_sensitive else numbered)

    def link_of(self, call: SourceCall, record_key: bytes, only_side: str = "") -> bytes:
        """Return the link of a call's record. only_side: set if another record stands for the call's other side."""
        name = record_name(record_key, call.setup_ms)
        ends = self.ends_of(call)
        halves = []
        for side, partner, start in (
            (INCOMING, ends.incoming, INCOMING_HALF),
            (OUTGOING, ends.outgoing, OUTGOING_HALF),
        ):
            keys = self._keys.get(partner)
            if keys is None or only_side not in {"", side}:
                halves.append(make_filler(self._filler_key, name, start))
            else:
                key = keys.incoming if side == INCOMING else keys.outgoing
                halves.append(make_half(key, name, _describe(call, side, key, has_number=side in ends.numbered_sides)))
        return b"".join(halves)


def _describe(call: SourceCall, side: str, key: bytes, *, has_number: bool) -> LinkHalf:
    onward = call.outgoing if side == OUTGOING else None
    called = CallSides.of_call(call).called(side, seeks_prefix=False) if has_number else ()
    # Early media can reach the relay from the caller's first ringing on, which includes any failed attempts.
    post_dial_ms = call.post_dial_ms if call.caller_post_dial_ms is None else call.caller_post_dial_ms
    return LinkHalf(
        call_key=hash_call_id(key, (onward and onward.call_id) or call.call_id),
        post_dial_ms=post_dial_ms,
        has_hold=has_misleading_counters(call),
        is_rounded=call.is_sensitive or call.time_step_ms > EXACT_STEP_MS_MAX,
        number_key=hash_number(key, called[0], call.answer_ms or call.end_ms) if called else None,
    )
