"""Proposes trunks for held calls, and asks for the number format of trunks whose calls are in doubt.

Source: docs/operate/trunks.md, "Start from your traffic".
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import count, islice
from typing import Final

from msgspec.structs import replace

from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.backoffice.trunks.samples import CallDescriber, TriedCall, read_held, trial_reader, try_call
from ledgerd.carrier.mediation.routed_calls.open_sides import PROBLEM_AT
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.trunks.trunk_views import FormatQuestion, OneSidedCalls, ProposedTrunk, TrunkProposals
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING, Direction
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.assigned import Trunk, trunks_of_call
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.declarations import ADDRESS_FIELD, TrunkDeclaration, TrunkRule
from ledgerd.cdr.trunks.detection import DialPlan, detect_plans
from ledgerd.cdr.trunks.number_formats import VALID, dial_string, fit_of, region_of
from ledgerd.cdr.trunks.trunk_fields import without_numbers

SOURCES_MAX: Final = 30
"""Trunks are proposed for this many addresses or field values, the busiest first."""
DETECTED_NUMBERS: Final = 100
_SIDES: Final[tuple[Direction, ...]] = (INCOMING, OUTGOING)


def propose_trunks(router: Router, describer: CallDescriber) -> TrunkProposals:
    """Return what a sample of the held calls needs. Blocks; raises StoreError."""
    table = router.table
    numbers = trial_reader(router)
    calls = [try_call(call, table, numbers)._replace(waits_for=waits_for) for call, waits_for in read_held(router)]
    by_source = defaultdict[Trunk, list[TriedCall]](list)
    doubts = dict[tuple[str, Direction], tuple[TrunkRule, TriedCall]]()
    for tried in calls:
        for side in _SIDES[1:] if tried.call.is_attempt else _SIDES:
            trunk = tried.matched.at(side)
            is_in_doubt = tried.called[side].is_in_doubt
            if trunk is not None and not (is_in_doubt and trunk.rule.partner in tried.waits_for):
                continue
            if trunk is not None and tried.call.answer_ms:
                doubts.setdefault((trunk.rule.name, side), (trunk.rule, tried))
            if source := next((each for each in trunks_of_call(tried.call) if each.direction == side), None):
                by_source[source].append(tried)
    listed = without_numbers(by_source, may_see_numbers=describer.may_see_numbers)
    busiest = sorted(listed, key=lambda source: -len(by_source[source]))[:SOURCES_MAX]
    questions: dict[str, FormatQuestion] = {}
    for (_, side), (rule, tried) in doubts.items():
        name, trunk_to_answer = _trunk_for_answer(table, rule, side, questions)
        questions[name] = FormatQuestion(name=name, trunk=trunk_to_answer, example=describer.describe(tried, side))
    tied = (trunk for tried in calls for trunk in tried.matched.trunks if trunk.rivals)
    return TrunkProposals(
        proposals=[
            each for source in busiest for each in _propose(source, by_source[source], numbers.region, describer)
        ],
        questions=list(questions.values()),
        ties=sorted(map(sorted, {frozenset([trunk.rule.name, *trunk.rivals]) for trunk in tied})),
        one_sided=_count_one_sided(router, calls),
    )


def _count_one_sided(router: Router, calls: Sequence[TriedCall]) -> list[OneSidedCalls]:
    table = router.table
    routes = (table.route_new(each.call, trunks_of_call(each.call), each.matched, now_ms()) for each in calls)
    counts = Counter((route.routes[0].partner, route.directions[0]) for route in routes if route.is_one_sided)
    unheld = router.store.unheld_sides.count_one_sided() if table.holds_one_sided else []
    lone = [(" or ".join(legs.partners), legs.problem, legs.calls) for legs in router.store.single_legs.read(table)]
    for partner, problem, total in (*unheld, *lone):
        counts[partner, INCOMING if problem == PROBLEM_AT[OUTGOING] else OUTGOING] += total
    return [OneSidedCalls(partner=name, direction=side, calls=total) for (name, side), total in counts.most_common()]


def _propose(
    source: Trunk, calls: Sequence[TriedCall], region: str, describer: CallDescriber
) -> Iterator[ProposedTrunk]:
    """Yield a trunk for each tech prefix that calls with one address or field value have."""
    side = source.direction
    known = dict[str, str]()
    of_customers = dict[str, str]()
    counts = Counter[str]()
    for tried in calls:
        dialled = _dialled_at(tried.call, side)
        other = tried.called[OUTGOING if side == INCOMING else INCOMING]
        is_of_customer = side == OUTGOING and dialled in _received_from_customer(tried.call)
        counts["" if is_of_customer else dialled] += 1
        if dialled:
            has_country_code = other.dialled.endswith(other.number[1:]) and fit_of(other.number[1:]) == VALID
            numbers = of_customers if is_of_customer else known
            numbers[dialled] = other.number if has_country_code and other.dialled != dialled else ""
    callers = Counter(region_of(number) for tried in calls if (number := dial_string(tried.call.caller))[:1] == "+")
    regions = [region, *(country for country, _ in callers.most_common(1))]
    plans = _detect_examples(known, regions)
    if (of_customers or not plans) and all(plan.tech_prefix for plan in plans):
        plans |= _without_prefixes(_detect_examples(of_customers, regions))
    declared = {match.rule.tech_prefix for tried in calls if (match := tried.matched.at(side))}
    for plan in sorted(plans, key=lambda plan: -len(plan.tech_prefix)):
        own = sum(counts.pop(each) for each in list(counts) if each.removeprefix("+").startswith(plan.tech_prefix))
        trunk = TrunkDeclaration(
            partner="",
            direction=side,
            address=[source.value] if source.field == ADDRESS_FIELD else [],
            fields={} if source.field == ADDRESS_FIELD else {source.field: source.value},
            tech_prefix=plan.tech_prefix,
            number_format=plan.number_format,
        )
        if own and not any(prefix.startswith(plan.tech_prefix) for prefix in declared):
            yield ProposedTrunk(trunk=trunk, calls=own, example=describer.mask(plans[plan]))


def _detect_examples(numbers: Mapping[str, str], regions: Sequence[str]) -> dict[DialPlan, str]:
    """Return the plans of some dial strings, the commonest first, each with an example."""
    plans = detect_plans(dict(islice(numbers.items(), DETECTED_NUMBERS)), regions)
    return {plan: explained[0] for plan, explained in plans.items()}


def _without_prefixes(plans: Mapping[DialPlan, str]) -> dict[DialPlan, str]:
    """Return a supplier's one plan for numbers that CDRs have only as its customers dialled them."""
    plan, example = next(iter(plans.items()), (DialPlan("", ""), ""))
    if plan.tech_prefix:
        example = example.removeprefix("+").removeprefix(plan.tech_prefix)
    return {DialPlan("", plan.number_format): example}


def _received_from_customer(call: SourceCall) -> list[str]:
    """Return the dial strings of a call's incoming side; none if its CDR names no trunk there."""
    has_customer = any(trunk.direction == INCOMING for trunk in trunks_of_call(call))
    return CallSides.of_call(call).as_written().called(INCOMING) if has_customer else []


def _dialled_at(call: SourceCall, side: Direction) -> str:
    """Return the dial string that is most likely to have a side's tech prefix."""
    spellings = CallSides.of_call(call).as_written().called(side)
    if side == OUTGOING and (received := _received_from_customer(call)):
        # The customer's prefix is not the supplier's, and a number with a plus may only have been normalised.
        spellings = [text for text in spellings if text not in received and text[0] != "+"] or spellings
    return max(spellings, key=len, default="")


def _trunk_for_answer(
    table: RoutingTable, rule: TrunkRule, side: Direction, taken: Collection[str]
) -> tuple[str, TrunkDeclaration]:
    """Return the trunk that stores an answer. It has one direction, because the other may use another format."""
    trunk = table.declared[rule.name] if rule.is_declared else rule.as_declaration()
    if rule.is_declared and trunk.direction:
        return rule.name, trunk
    names = (f"{rule.partner}-{side}" + (f"-{number}" if number > 1 else "") for number in count(1))
    return next(name for name in names if name not in table.declared and name not in taken), replace(
        trunk, direction=side
    )
