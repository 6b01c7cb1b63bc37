"""Decides whether a change of the trunks may concern a record whose CDR was erased. No I/O.

Only the name of its trunk is known, so it counts as changed if any call on that trunk may be billed differently.

Source: docs/operate/trunks.md, "Correct earlier calls".
"""

from collections.abc import Callable, Iterator, Sequence
from functools import cache

from ledgerd.carrier.backoffice.trunks.moves.recorded_sides import RecordedSide
from ledgerd.carrier.mediation.routed_calls.quotes import QuotedCall
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.carrier.mediation.router.trunk_changes import TrunkChange
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.cdr.trunks.declarations import TrunkRule
from ledgerd.cdr.trunks.overlaps import TrunkOutline
from ledgerd.cdr.trunks.specificity import most_specific


def is_removal(change: TrunkChange) -> bool:
    """Return whether a change has removed trunks, or parts of them, whose calls no other trunk can match."""
    return bool(change.lost) and not change.trunks


class ErasedCalls:
    """Compares records with the present trunks by the names of their trunks."""

    def __init__(self, table: RoutingTable, hash_name: Callable[[str], str]) -> None:
        self._rules = table.references.matcher.rules
        self._carrier = table.carrier
        self._hash_name = hash_name
        self._outline = cache(lambda rule: TrunkOutline.of(rule, hash_name))

    def may_differ(self, side: RecordedSide, other_sides: Sequence[RecordedSide], change: TrunkChange) -> bool:
        """Return whether a change may bill a record differently. other_sides: the records of its call's other side."""
        if change.trunks is None:
            return bool(side.trunk_name) and not self._named_rules(side)
        if self._hash_name(side.trunk_name) in change.former_trunks and (
            self._may_have_left(side, change)
            or any(_terms_of(new) != _terms_of(old) for old, new in self._successors(side, change))
        ):
            return True
        # The number format at one side may decide the number at the other.
        return (change.alters_own_side and not other_sides) or any(
            not old.reads_numbers_like(self._outline(new))
            for other in other_sides
            for old, new in self._possible_trunks(other, change)
        )

    def has_only_lost_trunk(self, side: RecordedSide, change: TrunkChange) -> bool:
        """Return whether a record may differ only because its trunk was removed."""
        if change.trunks is None:
            return all(rule.name != side.trunk_name for rule in self._rules)
        return is_removal(change)

    def find_gains(
        self, side: RecordedSide, other_sides: Sequence[RecordedSide], change: TrunkChange
    ) -> Iterator[QuotedCall]:
        """Yield a record's call for each partner that a change may give its side, or else the side without a record.

        Only the first digits of its number are known, so its price is an estimate.
        """
        former_partners = {side.partner} if other_sides else {side.partner, self._carrier}
        for each in change.takeovers:
            is_within = each.from_ms <= side.setup_ms < each.until_ms
            if each.is_likely and is_within and each.former_partner in former_partners:
                other_direction = INCOMING if side.direction == OUTGOING else OUTGOING
                gained = side._replace(
                    direction=side.direction if each.former_partner == side.partner else other_direction
                )
                products = [rule.product for rule in self._live_rules(gained) if rule.partner == each.partner]
                if products:
                    yield QuotedCall(
                        partner=each.partner,
                        direction=gained.direction,
                        product=products[0],
                        called=side.prefix or "",
                        caller="",
                        answer_ms=side.start_ms,
                        talk_ms=1000 * side.seconds,
                    )

    def _live_rules(self, side: RecordedSide) -> Iterator[TrunkRule]:
        for rule in self._rules:
            if rule.direction in {"", side.direction} and rule.since_ms <= side.setup_ms < rule.until_ms:
                yield rule

    def _named_rules(self, side: RecordedSide) -> list[TrunkRule]:
        """Return the rules of a record's trunk, if that still has its partner, direction and product."""
        recorded = side.trunk_name, side.partner, side.product
        return [rule for rule in self._live_rules(side) if (rule.name, rule.partner, rule.product) == recorded]

    def _lost(self, side: RecordedSide, change: TrunkChange) -> list[TrunkOutline]:
        """Return the parts of a record's trunk that were edited or removed."""
        name = self._hash_name(side.trunk_name)
        return [old for old in change.lost if old.name == name and old.since_ms <= side.setup_ms < old.until_ms]

    def _may_have_left(self, side: RecordedSide, change: TrunkChange) -> bool:
        """Return whether a record's trunk may no longer match its call, or may read its number differently."""
        named = list(map(self._outline, self._named_rules(side)))
        return not named or not all(
            any(new.covers(old) and new.reads_numbers_like(old) for new in named) for old in self._lost(side, change)
        )

    def _successors(self, side: RecordedSide, change: TrunkChange) -> Iterator[tuple[TrunkRule, TrunkRule]]:
        """Yield the rules of a record's trunk, each with a changed one that may win over it."""
        changed = [rule for rule in self._live_rules(side) if self._hash_name(rule.name) in (change.trunks or ())]
        for old in self._named_rules(side):
            for new in changed:
                if self._outline(old).overlaps(self._outline(new)) and new in most_specific([old, new], self._carrier):
                    yield old, new

    def _possible_trunks(self, side: RecordedSide, change: TrunkChange) -> Iterator[tuple[TrunkOutline, TrunkRule]]:
        """Yield a record's trunk as it was, with each one that a change may have put in its place."""
        yield from ((self._outline(old), new) for old, new in self._successors(side, change))
        for old in self._lost(side, change):
            covering = [new for new in self._named_rules(side) if self._outline(new).covers(old)]
            yield from ((old, new) for new in covering or self._live_rules(side) if old.overlaps(self._outline(new)))


def _terms_of(rule: TrunkRule) -> tuple[str, ...]:
    return rule.partner, rule.product, rule.tech_prefix, rule.number_format
