"""Generated mixes of sources give the true calls, once each question has its true answer.

For a long run, set LEDGERD_MIXES to a range of seeds, such as 1-200.
"""

import os
from functools import partial
from math import ceil
from random import Random

import pytest

from ledger.util.time_units import HOUR_MS, MINUTE_MS
from tests.ledgerd.carrier.router.sources_kit import NOON_MS, Call, Carrier

pytestmark = pytest.mark.usefixtures("fixed_date")
FIRST_SEED, _, LAST_SEED = os.environ.get("LEDGERD_MIXES", "1-3").partition("-")
SEEDS = range(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED) + 1)
SHORT_OVERLAPS = {129, 143, 261}
"""The copies of these seeds are too few and too different to be found, so only their sources are pointed out."""
NO_ID, NO_CALLER, NO_ANSWER = ["Call-ID"], ["Calling Number"], ["Answer Time"]


def draw_call(draw, setup_ms):
    return Call(
        call_id=f"{draw.getrandbits(64):016x}@example.com",
        setup_ms=setup_ms,
        ring_ms=draw.randrange(1_000, 20_000),
        talk_ms=draw.choice([0, 2_000 + int(draw.expovariate(1 / 60_000))]),
        caller=f"+3319900{draw.randrange(10_000):04}",
        called=f"+44207946{draw.randrange(10_000):04}",
    )


def draw_redials(draw, count):
    """Return calls of which some are dialled again soon after their end."""
    calls = []
    for setup_ms in sorted(draw.sample(range(NOON_MS, NOON_MS + HOUR_MS), count)):
        calls.append(call := draw_call(draw, setup_ms))
        if draw.random() < 0.3:
            again = draw_call(draw, setup_ms + call.ring_ms + call.talk_ms + draw.randrange(3_000, 30_000))
            calls.append(again._replace(caller=call.caller, called=call.called))
    return calls


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
async def test_discarding_the_doubtful_rows_of_a_complete_export_leaves_each_call_once(tmp_path, seed):
    draw = Random(seed)
    calls, shift_ms = draw_redials(draw, 60), draw.choice([0, 0, 40_000, HOUR_MS])
    step_ms = draw.choice([1, MINUTE_MS])
    rows = {
        call: call._replace(setup_ms=call.setup_ms + shift_ms, talk_ms=step_ms * ceil(call.talk_ms / step_ms))
        for call in calls
    }
    customer = draw.choice(["ash", "alpha"])
    live = {call: call._replace(customer=customer) for call in calls if draw.random() < 0.7}
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*live.values())
        documents = alpha.read_export(rows.values(), without=draw.choice([NO_ID, NO_ID + NO_ANSWER, []]))
        size = draw.choice([len(rows), 25])
        documents = draw.choice([documents, draw.sample(documents, len(documents))])
        for first in range(0, len(documents), size):
            await alpha.store_rows(documents[first : first + size])
            await alpha.settle()
        await alpha.decide("discard")
        billed = [
            *(call._replace(customer="alpha") for call in (rows | live).values()),
            *(call._replace(supplier="alpha") for call in (rows | live if customer == "ash" else rows).values()),
        ]
        assert (*alpha.errors(billed, is_answered=True), alpha.doubts()) == ({}, {}, [])


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
async def test_no_call_of_a_call_centre_with_two_switches_is_taken_for_a_copy(tmp_path, seed):
    draw = Random(seed)
    busy, other, prefix = draw.choice([("called", "caller", "+33199001"), ("caller", "called", "+44207946")])
    calls = [
        draw_call(draw, setup_ms)._replace(**{busy: "+442079469999", other: f"{prefix}{draw.randrange(30):04}"})
        for setup_ms in sorted(draw.sample(range(NOON_MS, NOON_MS + 2 * MINUTE_MS), 400))
    ]
    without = draw.choice([NO_ID, NO_ID + NO_ANSWER, NO_ID + NO_CALLER])
    async with Carrier(tmp_path) as alpha:
        if draw.random() < 0.5:
            await alpha.send(*calls[::2])
            await alpha.load(*calls[1::2], without=without)
        else:
            await alpha.load(*calls[1::2], without=without)
            for first in range(0, len(calls), 20):
                await alpha.send(*calls[first : first + 20 : 2])
        await alpha.decide("record")
        assert (*alpha.errors(calls), alpha.doubts(), alpha.recorded_copies()) == ({}, {}, [], {})


def draw_days(draw, count, hours):
    """Return the calls of two customers and two suppliers."""
    setups_ms = sorted(draw.sample(range(NOON_MS - hours * HOUR_MS, NOON_MS), count))
    return [
        draw_call(draw, setup_ms)._replace(
            customer=draw.choice(["ash", "birch"]), supplier=draw.choice(["dune", "elm"])
        )
        for setup_ms in setups_ms
    ]


def draw_disguise(draw):
    """Return a function that changes some of a call's start, duration, numbers and Call-ID."""
    shift_ms = draw.choice([0, HOUR_MS * draw.choice([-5, 1, 2]), 1000 * draw.randrange(-5_000, 5_000)])
    step_ms, has_ringing = draw.choice([(1, False), (6_000, False), (MINUTE_MS, False), (1, True)])
    changed = draw.sample(["called", "caller", "call_id"], draw.randrange(4))

    def disguise(call):
        talk_ms = step_ms * ceil(call.talk_ms / step_ms) + call.ring_ms * (has_ringing and call.talk_ms > 0)
        others = {name: getattr(call, name)[:-6] + f"{draw.randrange(10**6):06}" for name in changed}
        ring_ms = 0 if has_ringing else call.ring_ms
        return call._replace(setup_ms=call.setup_ms + shift_ms, ring_ms=ring_ms, talk_ms=talk_ms, **others)

    return disguise


@pytest.mark.slow
@pytest.mark.parametrize("seed", sorted({*SEEDS, 74, 209, *SHORT_OVERLAPS}))
async def test_an_export_that_partly_overlaps_is_not_billed_again_unless_the_closing_is_stopped(tmp_path, seed):
    draw = Random(seed)
    calls = draw_days(draw, draw.choice([160, 400]), hours=draw.choice([1, 12, 48]))
    live, exported = calls[: len(calls) * 2 // 3], calls[len(calls) // 3 :]
    live, disguise = [call for call in live if draw.random() < 0.8], draw_disguise(draw)
    rows, without = [disguise(call) for call in exported], draw.choice([NO_ID, NO_ID + NO_ANSWER, NO_CALLER, []])
    async with Carrier(tmp_path) as alpha:
        for send in draw.sample([partial(alpha.send, *live), partial(alpha.load, *rows, without=without)], 2):
            await send()
        await alpha.decide("discard")
        listed = await alpha.review()
        found = alpha.router.earlier.delivered.parallel.read().values()
        is_stopped = listed or any(calls.is_mirrored for own in found for calls in own)
        answered = sum(count for (_, seconds), count in alpha.sides().items() if seconds)
        expected = 2 * sum(call.talk_ms > 0 for call in {*live, *exported})
        is_pointed_out = seed in SHORT_OVERLAPS and alpha.router.earlier.delivered.uncompared.read()
        assert is_stopped or is_pointed_out or answered == expected
