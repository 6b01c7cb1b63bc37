"""The filter against a model that matches every CDR with the trunks."""

import json
from collections import Counter
from random import Random

import pytest
from msgspec.structs import replace

from ledgerd.carrier.backoffice.trunks.moves.call_filter import CallEnd, CallFilter
from ledgerd.carrier.mediation.router.trunk_changes import TrunkChange, TrunkState
from ledgerd.cdr.trunks.assigned import trunks_of_cdr
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.declarations import TrunkDeclaration, rules_of_assignments, rules_of_declaration
from ledgerd.cdr.trunks.matching import TrunkMatcher
from ledgerd.cdr.trunks.overlaps import TrunkOutline
from ledgerd.cdr.trunks.past_use import TrunkUse, is_unused

ADDRESSES = ["192.0.2.1", "192.0.2.2", "192.0.2.9"]
FIELDS = ["src_trunk", "dst_trunk", "gateway", "channel", "account"]
VALUES = ["A", "A1", "B", "B-01", "C" * 101]
PATTERNS = [*VALUES, "A*", "B-*", "C*", "*1", "D", "D-*"]
ANY_USE = (TrunkUse(1, 0),)


def make_rule(dice, name):
    partner = dice.choice(["own", "ash", "elm", "oak"])
    fields = {dice.choice(FIELDS): dice.choice(PATTERNS)}
    address = [dice.choice([*ADDRESSES, "192.0.2.0/30"])]
    if dice.random() < 0.3:
        return rules_of_assignments(partner, dice.choice([fields, {"outgoing": fields}, {"address": address}]))[0]
    conditions = dice.choice([{"fields": fields}, {"address": address}, {"address": address, "fields": fields}])
    direction = dice.choice(["incoming", "outgoing", *([""] if "address" in conditions else [])])
    trunk = TrunkDeclaration(
        partner=partner, direction=direction, tech_prefix=dice.choice(["", "", "77"]), **conditions
    )
    return rules_of_declaration(name, trunk)[0]


def make_call(dice):
    cdr = {field: dice.choice(VALUES) for field in FIELDS} | {"dst_ip": dice.choice(ADDRESSES)}
    return CallSides(dice.choice(ADDRESSES), json.dumps(cdr), dice.choice(["", "77"]) + "442079460000")


def state_with(new, present, removed=(), uses=ANY_USE):
    added = TrunkOutline.of(new, str)
    return TrunkState(
        present=[*(TrunkOutline.of(rule, str) for rule in present), added],
        removed=[TrunkOutline.of(rule, str).without_personal_data() for rule in removed],
        changes=[TrunkChange(time_ms=1, from_ms=0, until_ms=1, trunks=frozenset({added.name}))],
        unused={1: frozenset({added.digest} if is_unused(new, uses) else ())},
    )


def test_every_call_that_matches_a_new_trunk_is_selected():
    outcomes = Counter()
    for seed in range(60):
        dice = Random(seed)
        former = [make_rule(dice, f"t{number}") for number in range(8)]
        # Two trunks get other conditions after their calls were recorded.
        present = [make_rule(dice, "t0"), make_rule(dice, "t1"), *former[2:]]
        calls = [make_call(dice) for _ in range(20)]
        seen = {trunk for call in calls for trunk in trunks_of_cdr(call.source_address, call.raw)}
        uses = [TrunkUse.of(trunk.field, trunk.value, 1, 0) for trunk in seen]
        routed = list(map(TrunkMatcher(former, "own").match, calls))
        for new in (make_rule(dice, "new") for _ in range(8)):
            selects = CallFilter(state_with(new, present, former[:2], uses), str, ()).selects
            model = TrunkMatcher([new], "own")
            for call, matched in zip(calls, routed, strict=True):
                billed = (trunk for trunk in matched.trunks if trunk.rule.partner != "own")
                if ends := {CallEnd(end.rule.partner, end.side or "outgoing", end.rule.name) for end in billed}:
                    is_match = bool(model.match(call).trunks)
                    is_selected = selects(frozenset(ends), 0)
                    assert is_selected or not is_match, (seed, new, call)
                    outcomes[is_match, is_selected] += 1
    assert min(outcomes[True, True], outcomes[False, False]) > 500


@pytest.mark.parametrize(
    ("trunk", "known_from_ms", "retried_days", "is_selected"),
    [("ASH", 0, (), False), ("", 0, (), True), ("ASH", 1, (), True), ("ASH", 0, (0,), True)],
)
def test_only_a_reliable_name_rules_out_a_call(trunk, known_from_ms, retried_days, is_selected):
    old, new = rules_of_assignments("ash", {"src_trunk": ["ASH", "OAK"]})
    calls = CallFilter(replace(state_with(new, [old]), known_from_ms=known_from_ms), str, retried_days)
    assert calls.selects(frozenset({CallEnd("ash", "incoming", trunk)}), 0) == is_selected
