"""However few calls two sources share where one ends, each is recorded once, or its further records are listed."""

import os
from random import Random

import pytest

from ledger.util.time_units import HOUR_MS, MINUTE_MS
from tests.ledgerd.carrier.duplicates.overlaps.test_review import draw_answered, no_budget  # noqa: F401
from tests.ledgerd.carrier.duplicates.overlaps.test_source_judge import (
    CALL,
    CLOCK,
    NO_ANSWER,
    NO_ID,
    NO_SETUP,
    changed,
    later,
)
from tests.ledgerd.carrier.router.sources_kit import Carrier, sides_of

SEEDS = range(int(os.environ.get("LEDGERD_REVIEWS", "4")))
pytestmark = pytest.mark.usefixtures("fixed_date", "no_budget")


def draw_halves(draw, shared):
    """Return the calls before and after a cut, which is by their setup or by their end."""
    calls = draw_answered(160, draw.choice([3 * MINUTE_MS, HOUR_MS, 8 * HOUR_MS]), draw.getrandbits(32))
    if draw.random() < 1 / 2:
        calls.sort(key=lambda call: call.setup_ms + call.ring_ms + call.talk_ms)
    return draw.sample([calls[:80], calls[80 - shared :]], 2)


async def send_both(alpha, draw, live, rows, without):
    steps = [lambda: alpha.send(*live), lambda: alpha.load(*draw.sample(rows, len(rows)), without=without)]
    for step in draw.sample(steps, 2):
        await step()


@pytest.mark.parametrize("seed", SEEDS)
async def test_a_wrong_zone_is_found_by_one_or_two_common_calls(tmp_path, seed):
    draw, shared = Random(seed), 1 + seed % 2
    live, rows = draw_halves(draw, shared)
    rows = changed(rows, later(draw.choice([-5 * HOUR_MS, -HOUR_MS, HOUR_MS, 330 * MINUTE_MS])))
    async with Carrier(tmp_path) as alpha:
        await send_both(alpha, draw, live, rows, NO_ID + draw.choice([[], NO_ANSWER, NO_SETUP]))
        assert (alpha.sides(), alpha.doubts()) == (
            sides_of({call.call_id: call for call in live + rows}.values()),
            [CLOCK] * shared,
        )


@pytest.mark.parametrize("seed", SEEDS)
async def test_sources_that_follow_each_other_ask_nothing(tmp_path, seed):
    draw = Random(seed)
    live, rows = draw_halves(draw, 0)
    last = max(min(live, rows, key=lambda own: min(own, key=setup_of).setup_ms), key=setup_of)
    redial = last._replace(call_id="redial@example.com", setup_ms=last.setup_ms + last.talk_ms + 200_000)
    (rows if last in live else live).append(redial)
    async with Carrier(tmp_path) as alpha:
        await send_both(alpha, draw, live, rows, NO_ID + draw.choice([[], NO_ANSWER, NO_SETUP]))
        assert (alpha.sides(), alpha.doubts(), await alpha.review()) == (sides_of(live + rows), [], {})


def setup_of(call):
    return call.setup_ms


@pytest.mark.parametrize("is_whole_first", [False, True])
async def test_later_parts_are_found_without_their_first(tmp_path, is_whole_first):
    timer_ms = 10 * MINUTE_MS
    whole, answer_ms = CALL._replace(talk_ms=2 * timer_ms + 100_000), CALL.setup_ms + CALL.ring_ms
    parts = [
        CALL._replace(setup_ms=answer_ms + at_ms, ring_ms=0, talk_ms=min(timer_ms, whole.talk_ms - at_ms))
        for at_ms in (timer_ms, 2 * timer_ms)
    ]
    before, after = (
        changed(draw_answered(10, HOUR_MS), later(-HOUR_MS)),
        changed(draw_answered(10, HOUR_MS, 2), later(timer_ms)),
    )
    async with Carrier(tmp_path) as alpha:
        steps = [lambda: alpha.send(*before, whole), lambda: alpha.load(*parts, *after, without=NO_ID + NO_SETUP)]
        for step in steps if is_whole_first else steps[::-1]:
            await step()
        listed = await alpha.review()
        assert alpha.sides() - listed == sides_of([*before, whole, *after])
        assert len(alpha.doubts()) + listed.total() // 2 == len(parts)
