"""After the review, each call is recorded once, or its further records are listed; clean traffic lists nothing."""

import os
from collections import Counter
from random import Random

import pytest

from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.duplicates.doubts.review_state import SPAN_BITS
from ledgerd.carrier.duplicates.known_overlaps import Budget
from ledgerd.carrier.duplicates.overlaps.source_ends import SourceEnds
from ledgerd.carrier.routed_calls.fingerprint import NUMBER_SLOT_BITS
from ledgerd.carrier.sources.service.rejected_calls import EQUAL_CALLS, RejectedCallsAction, apply_action
from tests.ledgerd.carrier.duplicates.overlaps.test_source_judge import (
    CALL,
    NO_ANSWER,
    NO_CALLER,
    NO_ID,
    NO_SETUP,
    changed,
    draw_calls,
    in_minutes,
    later,
    other_leg,
    screened,
    translated,
)
from tests.ledgerd.carrier.router.sources_kit import NOON_MS, Carrier, sides_of

pytestmark = pytest.mark.usefixtures("fixed_date")
SEEDS = range(int(os.environ.get("LEDGERD_REVIEWS", "1")))


def draw_answered(count, span_ms=2 * HOUR_MS, seed=1, **fixed):
    draw = Random(seed)
    calls = draw_calls(count, span_ms, seed, **fixed)
    return [call._replace(talk_ms=3_000 + int(draw.expovariate(1 / 150_000))) for call in calls]


async def restart(alpha):
    await alpha.__aexit__()
    await alpha.__aenter__()


@pytest.fixture
def no_budget(monkeypatch):
    monkeypatch.setattr(Budget, "earn", lambda budget, _count: setattr(budget, "rows", 0))


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("span_ms", [2 * HOUR_MS, 20 * DAY_MS])
@pytest.mark.parametrize("platform", ["kamailio", "opensips"])
async def test_five_twins_among_separate_calls_are_found_across_restarts(tmp_path, seed, span_ms, platform):
    calls = changed(draw_answered(120, span_ms, seed), later(-span_ms))
    async with Carrier(tmp_path) as alpha:
        for first in range(0, len(calls), 24):
            await alpha.send(*calls[first : first + 24])
            await alpha.send(other_leg(calls[first + 5]), platform=platform)
            await alpha.review()
            if first == 24:
                await restart(alpha)
        listed = await alpha.review()
        assert alpha.sides() - listed == sides_of(calls)


@pytest.mark.parametrize("at_edges", [1, 4])
async def test_twins_on_either_side_of_a_change_of_hashes_are_found(tmp_path, at_edges):
    calls = draw_answered(40)
    for at in range(0, 10 * at_edges, 10):
        calls[at] = calls[at]._replace(setup_ms=(calls[at].setup_ms >> NUMBER_SLOT_BITS << NUMBER_SLOT_BITS) - 5)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls)
        for twin in changed(calls[::10], other_leg, later(15)):
            await alpha.send(twin)
        listed = await alpha.review()
        assert alpha.sides() - listed == sides_of(calls)


async def test_twins_in_billed_minutes_are_found(tmp_path):
    calls = draw_answered(60)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls)
        for twin in changed(calls[::12], other_leg, later(15), in_minutes):
            await alpha.send(twin)
        listed = await alpha.review()
        assert alpha.sides() - listed == sides_of(calls)


async def test_a_call_centre_that_two_servers_report_is_asked_about(tmp_path):
    calls = draw_answered(200, 4 * MINUTE_MS, caller=CALL.caller, called=CALL.called)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls, *changed(calls, other_leg, later(15)))
        assert len(alpha.doubts()) >= len(calls)


@pytest.mark.usefixtures("no_budget")
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    ("shift_ms", "is_export_first"), [(437_000, False), (-3 * HOUR_MS, True), (-9 * DAY_MS - 5_437_000, False)]
)
async def test_an_overlap_that_the_budget_skipped_is_found_after_a_restart(
    tmp_path, monkeypatch, seed, shift_ms, is_export_first
):
    # As if the overlap were not where a source ends.
    monkeypatch.setattr(SourceEnds, "propose_shifts", lambda *_: [])
    calls = draw_answered(200, seed=seed)
    live, rows = calls[:120], changed(calls[100:], later(shift_ms))
    async with Carrier(tmp_path) as alpha:
        steps = [lambda: alpha.send(*live), lambda: alpha.load(*rows, without=NO_ID)]
        for step in steps[::-1] if is_export_first else steps:
            await step()
        assert alpha.sides() == sides_of(live + rows)
        await restart(alpha)
        assert await alpha.review() == sides_of(calls[100:120])


@pytest.mark.usefixtures("no_budget")
@pytest.mark.parametrize("timer_ms", [45_000, 170_000, 1_800_000])
async def test_unmarked_parts_are_found_whatever_their_timer(tmp_path, timer_ms):
    whole, answer_ms = CALL._replace(talk_ms=3 * timer_ms + 20_000), CALL.setup_ms + CALL.ring_ms
    parts = [
        CALL._replace(setup_ms=answer_ms + at_ms, ring_ms=0, talk_ms=min(timer_ms, whole.talk_ms - at_ms))
        for at_ms in range(0, whole.talk_ms, timer_ms)
    ]
    others = draw_answered(20, whole.talk_ms)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(whole)
        await alpha.load(*parts[1:], *others, without=NO_ID + NO_SETUP + NO_CALLER)
        await alpha.review()
        await alpha.load(parts[0], without=NO_ID + NO_SETUP + NO_CALLER)
        await alpha.decide("discard")
        listed = await alpha.review()
        assert not alpha.sides() - listed - sides_of([whole, *others])
        # Without its number, a call that ends with the whole one looks like a last part.
        assert (listed - sides_of(parts)).total() <= sides_of(others[:1]).total()


@pytest.mark.parametrize("is_part", [False, True])
async def test_a_call_that_ends_with_a_doubtful_one_is_its_part_only_with_one_of_its_numbers(tmp_path, is_part):
    whole = CALL._replace(ring_ms=0, talk_ms=530_000)
    last = whole._replace(setup_ms=whole.setup_ms + 290_000, talk_ms=240_000)
    last = last if is_part else translated(screened(last))
    async with Carrier(tmp_path) as alpha:
        await alpha.send(whole)
        await alpha.load(whole._replace(talk_ms=290_000), last, without=NO_ID + NO_ANSWER)
        alpha.is_behind = True
        assert not await alpha.review()
        alpha.is_behind = False
        assert await alpha.review() == sides_of([last] * is_part)


@pytest.mark.usefixtures("no_budget")
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("fixed", [{}, {"caller": CALL.caller}, {"caller": CALL.caller, "called": CALL.called}])
async def test_separate_calls_list_nothing(tmp_path, seed, fixed):
    calls = draw_answered(900, 30 * MINUTE_MS, seed, **fixed)
    earlier = changed(draw_answered(300, 30 * MINUTE_MS, seed + 1_000, **fixed), later(-9 * DAY_MS))
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls[::2])
        await alpha.send(*calls[1::2], *earlier, platform="opensips")
        assert (await alpha.review(), alpha.doubts(), notices_of(alpha)) == ({}, [], {})


async def test_calls_that_arrive_during_the_review_of_their_span_are_reviewed_again(tmp_path):
    async with Carrier(tmp_path) as alpha:
        reviews = alpha.router.earlier.delivered.reviews
        await alpha.send(CALL)
        spans = reviews.unreviewed(NOON_MS + DAY_MS)
        await alpha.send(other_leg(CALL))
        with alpha.router.vault.transaction() as db:
            reviews.finish(db, spans)
        assert reviews.unreviewed(NOON_MS + DAY_MS)
        await alpha.review()
        assert not reviews.unreviewed(NOON_MS + DAY_MS)


def notices_of(alpha):
    copies = alpha.router.earlier.delivered.copies.read(stops_closing=False)
    return Counter((copy.partner, copy.seconds) for copy in copies)


async def test_one_twin_is_pointed_out_and_stops_the_closing_once_further_ones_follow(tmp_path):
    calls = draw_answered(40)
    twins = changed(calls[::10], other_leg)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls, twins[0])
        assert (await alpha.review(), notices_of(alpha)) == ({}, sides_of(twins[:1]))
        for twin in twins[1:]:
            await alpha.send(twin)
        listed = await alpha.review()
        assert (alpha.sides() - listed, notices_of(alpha)) == (sides_of(calls), {})


async def test_a_row_that_a_file_has_twice_is_pointed_out_until_it_is_dismissed(tmp_path):
    calls = draw_answered(20)
    async with Carrier(tmp_path) as alpha:
        await alpha.load(*calls, calls[3], without=NO_ID)
        assert (await alpha.review(), notices_of(alpha)) == ({}, sides_of([calls[3]]))
        apply_action(alpha.router, [], RejectedCallsAction("dismiss", EQUAL_CALLS, now_ms()))
        await alpha.send(calls[3]._replace(call_id="other@example.com", called="+4930901820", caller="+4930901821"))
        assert (await alpha.review(), notices_of(alpha)) == ({}, {})


@pytest.mark.parametrize("edge_bits", [NUMBER_SLOT_BITS, SPAN_BITS])
@pytest.mark.parametrize("changes", [[], [translated], [screened]])
async def test_a_lone_twin_across_a_change_of_hashes_is_told_from_another_call(tmp_path, edge_bits, changes):
    call = CALL._replace(setup_ms=(NOON_MS >> edge_bits << edge_bits) - 400)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(call, *changed([call], other_leg, later(900), *changes))
        alpha.is_behind = True
        assert (await alpha.review(), notices_of(alpha)) == ({}, {})
        alpha.is_behind = False
        assert (await alpha.review(), notices_of(alpha)) == ({}, sides_of([] if changes else [call]))
        assert not alpha.router.earlier.delivered.reviews.unreviewed(now_ms())


@pytest.mark.parametrize("caller", [CALL.caller, "anonymous"])
async def test_a_lone_twin_without_a_caller_is_pointed_out(tmp_path, caller):
    async with Carrier(tmp_path) as alpha:
        await alpha.send(CALL._replace(caller=caller), other_leg(CALL)._replace(caller="anonymous"))
        assert (await alpha.review(), notices_of(alpha)) == ({}, sides_of([CALL]))


@pytest.mark.parametrize(("talk_ms", "has_redials"), [(99_000, True), (180_000, True), (20_000, False)])
async def test_without_seconds_a_lone_twin_is_pointed_out_but_no_redial(tmp_path, talk_ms, has_redials):
    call = CALL._replace(talk_ms=talk_ms)
    short = [each._replace(setup_ms=CALL.setup_ms, talk_ms=5_000) for each in draw_calls(6)]
    redials = [each._replace(talk_ms=5_000 + 2_000 * at) for at, each in enumerate(changed(short, later(30_000)))]
    rows = [call, call, *draw_answered(20, seed=2), *short, *redials * has_redials]
    async with Carrier(tmp_path) as alpha:
        await alpha.load(*rows, without=NO_ID + NO_ANSWER, has_seconds=False)
        assert (await alpha.review(), notices_of(alpha)) == ({}, sides_of([call]))


@pytest.mark.usefixtures("no_budget")
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    ("copies", "others", "shift_ms"), [(1, 0, HOUR_MS), (2, 0, -437_000), (3, 100, 437_000), (7, 100, -5 * HOUR_MS)]
)
async def test_a_few_copies_that_the_budget_skipped_are_found_by_their_numbers(
    tmp_path, seed, copies, others, shift_ms
):
    calls, separate = draw_answered(140, seed=seed), draw_answered(others, seed=seed + 1_000)
    repeated = calls[10::15][:copies]
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls)
        await alpha.send(*changed(repeated + separate, other_leg, later(shift_ms)), platform="opensips")
        alpha.is_behind = True
        await alpha.review()
        alpha.is_behind = False
        assert await alpha.review() == sides_of(repeated)
        assert not alpha.router.earlier.delivered.reviews.unreviewed(now_ms())


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("shift_ms", [437_000, -5 * HOUR_MS])
async def test_three_copies_among_many_separate_calls_are_listed(tmp_path, seed, shift_ms):
    calls, separate = draw_answered(140, seed=seed), draw_answered(100, seed=seed + 1_000)
    repeated = calls[10::15][:3]
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls)
        await alpha.send(*changed(repeated + separate, other_leg, later(shift_ms)), platform="opensips")
        assert await alpha.review() == sides_of(repeated)


@pytest.mark.usefixtures("no_budget")
@pytest.mark.parametrize("seed", SEEDS)
async def test_redials_and_hourly_jobs_through_another_switch_list_nothing(tmp_path, seed):
    calls, draw = draw_answered(400, seed=seed), Random(seed)
    redials = [later(call.talk_ms + draw.randrange(25_000, 90_000))(other_leg(call)) for call in calls[::10]]
    jobs = [
        *changed(calls[2:100:20], other_leg, later(HOUR_MS)),
        *changed(calls[2:100:20], other_leg, other_leg, later(2 * HOUR_MS)),
    ]
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls[::2])
        await alpha.send(*calls[1::2], *redials, *jobs, platform="opensips")
        assert (await alpha.review(), notices_of(alpha)) == ({}, {})
