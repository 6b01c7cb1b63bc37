"""Finds the trunk at each side of a call.

Source: docs/operate/trunks.md, "Which trunk wins".
"""

from collections.abc import Sequence
from ipaddress import ip_address
from typing import Final, NamedTuple

import msgspec

from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING, far_end_direction
from ledgerd.cdr.trunks.call_sides import CallSides, is_outgoing_leg
from ledgerd.cdr.trunks.declarations import TrunkRule
from ledgerd.cdr.trunks.number_formats import VALID, read_as, remove_prefix
from ledgerd.cdr.trunks.specificity import most_specific

CACHED_MAX: Final = 32_768
"""Enough for the pairs of trunks that carry most calls between 200 partners."""
_SIDES: Final = (INCOMING, OUTGOING)
_USUAL_SIDES: Final = {
    **dict.fromkeys(("channel", "origDeviceName", "src_ip"), INCOMING),
    **dict.fromkeys(("dstchannel", "destDeviceName", "dst_ip"), OUTGOING),
}
"""The side of a call that well-known fields of Asterisk, CUCM, Kamailio and OpenSIPS describe."""


class MatchedTrunk(NamedTuple):
    """The trunk at one side of a call."""

    rule: TrunkRule
    side: str
    """INCOMING or OUTGOING; empty if that is unknown."""
    is_certain: bool
    """Whether ``side`` decides who pays, whatever the leg of the call's record."""
    shown_side: str
    """The side that the CDR shows, which a wrongly assigned field may contradict; empty if it shows none."""
    rivals: tuple[str, ...] = ()
    """The names of the trunks that match equally well."""


class MatchedTrunks:
    """The trunks of a call. Calls that match alike share one instance.

    Attributes:
        trunks: of a transit call, first the one that it came from.
        is_ambiguous: a further partner matches, but it is unknown at which side.
        is_transit: the two sides belong to different partners, without a tie.
    """

    def __init__(self, trunks: Sequence[MatchedTrunk] = (), *, is_ambiguous: bool = False) -> None:
        self.trunks = tuple(trunks)
        self.is_ambiguous = is_ambiguous
        self.is_transit = len({trunk.rule.partner for trunk in self.trunks if not trunk.rivals}) == 2
        self._by_side = {trunk.side or OUTGOING: trunk for trunk in reversed(self.trunks)}

    @property
    def is_loop(self) -> bool:
        """Whether the call went back to the partner that it came from, over another declared trunk."""
        rules = [trunk.rule for trunk in self.trunks if trunk.rule.is_declared and not trunk.rivals]
        return len(rules) == 2 and rules[0].partner == rules[1].partner and rules[0].name != rules[1].name

    @property
    def has_energy_elsewhere(self) -> bool:
        """Whether the call came from a trunk that another of the carrier's services bills."""
        trunk = self.at(INCOMING)
        return trunk is not None and trunk.rule.is_billed_elsewhere and not trunk.rivals

    def of_partner(self, partner: str, side: str | None = None) -> MatchedTrunk | None:
        """Return a partner's trunk. If it has both, that is the incoming one, or in a loop the one at ``side``."""
        trunks = self.trunks[::-1] if side == OUTGOING and self.is_loop else self.trunks
        return next((trunk for trunk in trunks if trunk.rule.partner == partner), None)

    def at(self, side: str) -> MatchedTrunk | None:
        """Return the trunk at a side. One whose side is unknown counts as outgoing."""
        return self._by_side.get(side)


_Match = tuple[int, str]
"""The index of a rule whose conditions hold, and the side at which they do; empty if its field does not say."""
MatchKey = tuple[tuple[_Match, ...], bool, bool]
"""All that decides a call's trunks: its matches, and whether it is an attempt or a leg that the platform placed."""


class _Candidate(msgspec.Struct, frozen=True, gc=False):
    """A rule whose address and direction fit one side of a call, with the conditions that are tested first."""

    rule: TrunkRule
    match: _Match
    since_ms: int
    until_ms: int
    port: str
    tech_prefix: str


class TrunkMatcher:
    """Compares calls with trunks."""

    def __init__(self, rules: Sequence[TrunkRule], carrier: str) -> None:
        """carrier: the name of the carrier's own trunks; empty if it has none."""
        self.rules = rules
        self._carrier = carrier
        anywhere = [index for index, rule in enumerate(rules) if rule.network is None]
        self._assigned_fields = [index for index in anywhere if not rules[index].is_declared]
        self._at_any_address = [index for index in anywhere if rules[index].is_declared]
        self._by_address: dict[str, list[int]] = {}
        self._by_side: dict[tuple[str, str], list[_Candidate]] = {}
        self._decided: dict[MatchKey, MatchedTrunks] = {}
        self._winners: dict[tuple[int, ...], list[TrunkRule]] = {}

    def __reduce__(self) -> tuple[type[TrunkMatcher], tuple[object, ...]]:
        """Pickle it without the caches, which another thread may be changing."""
        return TrunkMatcher, (self.rules, self._carrier)

    def match(self, sides: CallSides) -> MatchedTrunks:
        """Return the trunks of a call."""
        return self.resolve(self.key_of(sides))

    def key_of(self, sides: CallSides) -> MatchKey:
        """Compare a call with the rules. Any matcher with the same rules can resolve the result."""
        return tuple(self._find_matches(sides)), sides.is_attempt, is_outgoing_leg(sides.raw)

    def resolve(self, key: MatchKey) -> MatchedTrunks:
        """Return the trunks for a result of ``key_of``."""
        if (matched := self._decided.get(key)) is None:
            if len(self._decided) >= CACHED_MAX:
                self._decided.clear()
            matched = self._decided[key] = self._decide(key[0], is_attempt=key[1], is_placed=key[2])
        return matched

    def rules_at(self, address: str) -> list[TrunkRule]:
        """Return the trunks that have an address, whatever their other conditions; the narrowest and latest first."""
        rules = [self.rules[index] for index in self._candidates_at(address)]
        sizes = {rule: (rule.network.num_addresses, -rule.until_ms) for rule in rules if rule.network is not None}
        return sorted(sizes, key=sizes.__getitem__)

    def _candidates_at(self, text: str) -> list[int]:
        if (indexes := self._by_address.get(text)) is None:
            if len(self._by_address) >= CACHED_MAX:
                self._by_address.clear()
            try:
                address = ip_address(text)
                address = getattr(address, "ipv4_mapped", None) or address
                indexes = [index for index, rule in enumerate(self.rules) if address in (rule.network or ())]
            except ValueError:
                indexes = []
            indexes = self._by_address[text] = indexes + self._at_any_address
        return indexes

    def _candidates_for(self, address: str, side: str) -> list[_Candidate]:
        if (candidates := self._by_side.get((address, side))) is None:
            if len(self._by_side) >= CACHED_MAX:
                self._by_side.clear()
            rules = ((index, self.rules[index]) for index in self._candidates_at(address))
            candidates = self._by_side[address, side] = [
                _Candidate(rule, (index, side), rule.since_ms, rule.until_ms, str(rule.port or ""), rule.tech_prefix)
                for index, rule in rules
                if rule.direction in {"", side}
            ]
        return candidates

    def _match_side(self, sides: CallSides, side: str) -> list[_Match]:
        called = None
        matching = []
        setup_ms = sides.setup_ms
        for each in self._candidates_for(sides.address(side), side):
            if not each.since_ms <= setup_ms < each.until_ms or (each.port and sides.port(side) != each.port):
                continue
            if each.tech_prefix:
                called = sides.as_written().called(side) if called is None else called
                if not _has_prefix(called, each.rule):
                    continue
            if not each.rule.fields or _has_fields(sides, each.rule):
                matching.append(each)
        if len(matching) == 1:
            return [matching[0].match]
        return [
            each.match
            for each in matching
            if not called or not any(_cuts_into_number(each.rule, other.rule, called) for other in matching)
        ]

    def _find_matches(self, sides: CallSides) -> list[_Match]:
        matches = self._match_side(sides, INCOMING) + self._match_side(sides, OUTGOING)
        for index in self._assigned_fields:
            if _has_fields(sides, rule := self.rules[index]):
                side = far_end_direction(sides.parse(), rule.fields[0].path[-1]) or rule.direction
                matches.append((index, side))
        return matches

    def _decide(self, matches: Sequence[_Match], *, is_attempt: bool, is_placed: bool) -> MatchedTrunks:
        """is_placed: whether the CDR describes only a leg that the platform placed."""
        candidates = self._without_contradictions([_describe(self.rules[index], side) for index, side in matches])
        incoming, outgoing = (self._choose([each for each in candidates if each.side == side]) for side in _SIDES)
        known = {trunk.rule.partner for trunk in (incoming, outgoing) if trunk is not None}
        unplaced = self._without_side(candidates, known)
        if is_placed and unplaced and (outgoing is None or outgoing.rule.partner == self._carrier):
            outgoing = unplaced.pop(0)
        # The call's other leg has its own CDR, unless assigned fields alone name both sides.
        names_both_sides = outgoing and all(each.rule.fields and not each.rule.is_declared for each in candidates)
        if is_placed and not names_both_sides:
            incoming = None
        elif len(unplaced) == 1 and (incoming is None) != (outgoing is None):
            incoming = incoming or unplaced[0]
            outgoing = outgoing or unplaced[0]
        if is_attempt:
            incoming = None
            outgoing = outgoing or next(iter(unplaced), None)
        if outgoing is not None and (incoming is not None or is_placed or is_attempt):
            both = zip((incoming, outgoing), _SIDES, strict=True)
            return MatchedTrunks([_at_side(trunk, side) for trunk, side in both if trunk is not None])
        only = incoming or outgoing or next(iter(unplaced), None)
        return MatchedTrunks([only] if only else [], is_ambiguous=len(unplaced) > 1)

    def _without_contradictions(self, candidates: Sequence[MatchedTrunk]) -> list[MatchedTrunk]:
        """Keep one match of each assigned field, because a field names one trunk."""
        kept = [each for each in candidates if each.rule.is_declared or not each.rule.fields]
        by_field: dict[tuple[str, ...], list[MatchedTrunk]] = {}
        for each in candidates:
            if each.rule.fields and not each.rule.is_declared:
                by_field.setdefault(each.rule.fields[0].path, []).append(each)
        for matches in by_field.values():
            chosen = self._choose(sorted(matches, key=lambda each: each.side != INCOMING))
            assert chosen is not None
            shown = {each.shown_side for each in matches if each.rule.partner == chosen.rule.partner}
            kept.append(chosen._replace(shown_side="") if shown >= set(_SIDES) else chosen)
        return kept

    def _choose(self, candidates: Sequence[MatchedTrunk]) -> MatchedTrunk | None:
        if len(candidates) < 2:
            return candidates[0] if candidates else None
        rules = [each.rule for each in candidates]
        # By identity, because the hash of a network is slow to compute.
        if (key := tuple(map(id, rules))) not in self._winners:
            self._winners[key] = most_specific(rules, self._carrier)
        best, *rivals = self._winners[key]
        chosen = next(each for each in candidates if each.rule is best)
        agreeing = [each for each in candidates if (each.rule.partner, each.side) == (best.partner, chosen.side)]
        return chosen._replace(
            is_certain=any(each.is_certain for each in agreeing),
            shown_side=chosen.side if any(each.shown_side == chosen.side for each in agreeing) else chosen.shown_side,
            rivals=(*chosen.rivals, *(rival.name for rival in rivals)),
        )

    def _without_side(self, candidates: Sequence[MatchedTrunk], known: set[str]) -> list[MatchedTrunk]:
        """Return a match of each further partner whose field has no direction."""
        matches = [each for each in candidates if not each.side and each.rule.partner not in known]
        # A pattern that matches anything is a default for calls without another trunk.
        named = [each for each in matches if each.rule.conditions] or ([] if known else matches[:1])
        by_partner: dict[str, MatchedTrunk] = {}
        for each in sorted(named, key=lambda each: each.rule.partner == self._carrier):
            by_partner.setdefault(each.rule.partner, each)
        return list(by_partner.values())


def _has_prefix(called: Sequence[str], rule: TrunkRule) -> bool:
    for text in called:
        if rule.tech_prefix in text and remove_prefix(text, rule.tech_prefix, rule.number_format):
            return True
    return False


def _cuts_into_number(rule: TrunkRule, other: TrunkRule, called: Sequence[str]) -> bool:
    """Return whether a trunk's prefix is only another's and the start of the number, as 771 is in 77 1 212 555 0123."""
    if not 0 < len(other.tech_prefix) < len(rule.tech_prefix) or not rule.tech_prefix.startswith(other.tech_prefix):
        return False
    are_alike = (rule.network, rule.port, rule.fields) == (other.network, other.port, other.fields)
    # Without a format, what follows the longer prefix may be a national number.
    is_decidable = are_alike and bool(rule.number_format)
    return is_decidable and not _leaves_valid_number(rule, called) and _leaves_valid_number(other, called)


def _leaves_valid_number(rule: TrunkRule, called: Sequence[str]) -> bool:
    numbers = (remove_prefix(text, rule.tech_prefix, rule.number_format) for text in called)
    readings = (read_as(number, rule.number_format) for number in numbers if number)
    return any(reading is not None and reading.fit == VALID for reading in readings)


def _has_fields(sides: CallSides, rule: TrunkRule) -> bool:
    return all((value := sides.field(field.path)) is not None and field.pattern.match(value) for field in rule.fields)


def _describe(rule: TrunkRule, side: str) -> MatchedTrunk:
    usual = "" if rule.is_declared or not rule.fields else _USUAL_SIDES.get(rule.fields[0].path[-1], "")
    return MatchedTrunk(rule, side or usual, is_certain=rule.is_declared or side == INCOMING, shown_side=usual or side)


def _at_side(trunk: MatchedTrunk, side: str) -> MatchedTrunk:
    return MatchedTrunk(trunk.rule, side, is_certain=True, shown_side=side, rivals=trunk.rivals)
