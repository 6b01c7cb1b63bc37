"""A source that repeats another in a different time zone is held, and one with its own calls is not.

In each test, the doubtful CDRs are left unrecorded, as if they were discarded.
"""

from math import ceil
from random import Random

import pytest

from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from tests.ledgerd.carrier.mediation.router.sources_kit import NOON_MS, Call, Carrier, sides_of

pytestmark = pytest.mark.usefixtures("fixed_date")
CALL = Call()
NO_ID, NO_CALLER, NO_SETUP, NO_ANSWER = ["Call-ID"], ["Calling Number"], ["Setup Time"], ["Answer Time"]
CLOCK, DETAILS, CALL_ID = "another clock or time zone", "several other details", "another Call-ID"
MISSING_NUMBER = "too few numbers to compare"


def draw_calls(count, span_ms=2 * HOUR_MS, seed=1, **fixed):
    draw = Random(seed)
    return [
        Call(
            call_id=f"{draw.getrandbits(64):016x}@example.com",
            setup_ms=NOON_MS + setup_ms,
            ring_ms=draw.randrange(1_000, 20_000),
            talk_ms=draw.choice([0, 1_000 + int(draw.expovariate(1 / 150_000))]),
            caller=f"+3319900{draw.randrange(10_000):04}",
            called=f"+44207946{draw.randrange(10_000):04}",
        )._replace(**fixed)
        for setup_ms in sorted(draw.sample(range(span_ms), count))
    ]


def later(shift_ms):
    return lambda call: call._replace(setup_ms=call.setup_ms + shift_ms)


def in_minutes(call):
    return call._replace(talk_ms=MINUTE_MS * ceil(call.talk_ms / MINUTE_MS))


def translated(call):
    return call._replace(called=f"+4930901{call.called[:-5:-1]}")


def screened(call):
    return call._replace(caller="+33199009999")


def other_leg(call):
    return call._replace(call_id=f"b-{call.call_id}")


def changed(calls, *changes):
    for change in changes:
        calls = list(map(change, calls))
    return calls


DIFFERENCES = {
    "time zone": ([later(2 * HOUR_MS)], NO_ID),
    "zone with half an hour": ([later(-330 * MINUTE_MS)], NO_ID + NO_ANSWER),
    "zone and a slightly wrong clock": ([later(14 * HOUR_MS - 20_000)], NO_ID + NO_CALLER),
    "zone and caller": ([later(-HOUR_MS), screened], NO_ID),
    "zone and Call-IDs": ([later(HOUR_MS), other_leg], []),
}


@pytest.mark.slow
@pytest.mark.parametrize("is_export_first", [False, True])
@pytest.mark.parametrize("name", DIFFERENCES)
async def test_only_the_rows_that_repeat_a_call_are_held(tmp_path, name, is_export_first):
    changes, without = DIFFERENCES[name]
    calls = draw_calls(120)
    live, rows = calls[:80], changed(calls[30:], *changes)
    async with Carrier(tmp_path) as alpha:
        steps = [lambda: alpha.send(*live), lambda: alpha.load(*rows, without=without)]
        for step in steps[::-1] if is_export_first else steps:
            await step()
        assert alpha.sides() == sides_of(calls[:30] + rows if is_export_first else live + rows[50:])
        assert alpha.doubts()


@pytest.mark.parametrize("without", [NO_ID, NO_ID + NO_ANSWER])
async def test_two_switches_whose_calls_begin_together_ask_nothing(tmp_path, without):
    calls, others = ([call for call in draw_calls(120, seed=seed) if call.talk_ms] for seed in (1, 2))
    rows = [in_minutes(row)._replace(setup_ms=call.setup_ms) for call, row in zip(calls, others, strict=False)]
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls)
        await alpha.load(*rows, without=without)
        assert (alpha.sides(), alpha.doubts()) == (sides_of(calls + rows), [])


async def test_a_wrong_zone_is_one_question_and_stays_known_after_a_restart(tmp_path):
    calls = draw_calls(40)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls)
        rows = alpha.read_export(calls, without=NO_ID, zone="America/New_York")
        await alpha.store_rows(rows[:30])
        await alpha.settle()
        await alpha.__aexit__()
        await alpha.__aenter__()
        for row in rows[30:]:
            await alpha.store_rows([row])
            await alpha.settle()
        assert (alpha.sides(), alpha.doubts()) == (sides_of(calls), [CLOCK] * 40)


@pytest.mark.parametrize(
    ("copies", "numbers", "others", "is_held"),
    [(10, 10, 40, True), (10, 10, 41, False), (9, 9, 0, False), (30, 9, 0, False)],
)
async def test_a_fifth_of_the_calls_and_ten_numbers_decide(tmp_path, copies, numbers, others, is_held):
    calls = [
        CALL._replace(call_id=f"{n}@example.com", setup_ms=NOON_MS + n * 7_000, talk_ms=60_000 + n * 3_000)
        for n in range(copies + others)
    ]
    repeated = [call._replace(called=f"+44207946{n % numbers:04}") for n, call in enumerate(calls[:copies])]
    rows = changed(repeated + calls[copies:], later(3 * HOUR_MS))
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*repeated)
        await alpha.load(*rows, without=NO_ID)
        assert alpha.doubts() == [CLOCK] * copies * is_held
        assert alpha.sides() == sides_of(repeated + rows[copies * is_held :])


async def test_a_source_that_sends_one_call_at_a_time_is_held_from_its_tenth_number(tmp_path):
    calls = draw_calls(25, talk_ms=61_000)
    async with Carrier(tmp_path) as alpha:
        await alpha.load(*changed(calls, later(-2 * HOUR_MS)), without=NO_ID)
        for call in calls:
            await alpha.send(call)
        assert (alpha.sides(), alpha.doubts()) == (sides_of(calls + calls[:9]), [CLOCK] * 16)


async def test_a_call_accounts_for_only_one_row_of_another_zone(tmp_path):
    calls = draw_calls(15, talk_ms=61_000)
    second_line = calls[0]._replace(setup_ms=calls[0].setup_ms + 9_000)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls)
        await alpha.load(*changed([*calls, second_line], later(HOUR_MS)), without=NO_ID)
        await alpha.decide("discard")
        assert (alpha.sides(), alpha.doubts()) == (sides_of([*calls, second_line]), [])


async def test_a_redial_over_another_switch_is_a_new_call(tmp_path):
    calls = draw_calls(30, talk_ms=20_000)
    gaps_ms = range(0, 120_000, 4_000)
    redials = [later(call.ring_ms + call.talk_ms + gap_ms)(call) for call, gap_ms in zip(calls, gaps_ms, strict=True)]
    async with Carrier(tmp_path) as alpha:
        await alpha.load(*calls)
        await alpha.load(*redials, without=NO_ID + NO_ANSWER)
        assert (alpha.sides(), alpha.doubts()) == (sides_of(calls + redials), [])


async def test_held_rows_are_recorded_after_a_decision(tmp_path):
    calls = draw_calls(40)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls)
        rows = alpha.read_export(calls, without=NO_ID, zone="Asia/Kolkata")
        await alpha.store_rows(rows)
        await alpha.settle()
        alpha.router.store.earlier.delivered.mark_separate([row.document for row in rows], NOON_MS)
        await alpha.store_rows(rows)
        await alpha.settle()
        assert alpha.sides() == sides_of(calls + calls)


async def test_a_file_with_only_setup_times_is_found_in_one_with_only_answer_times_in_another_zone(tmp_path):
    calls = draw_calls(40, talk_ms=0)
    calls = [call._replace(talk_ms=3_000 * number + 5_000) for number, call in enumerate(calls)]
    async with Carrier(tmp_path) as alpha:
        await alpha.load(*calls, without=NO_ID + NO_ANSWER)
        await alpha.load(*calls, without=NO_ID + NO_SETUP, zone="Asia/Kolkata")
        assert (alpha.sides(), set(alpha.doubts())) == (sides_of(calls), {CLOCK})


async def test_conferences_redials_and_forwarded_calls_are_no_twins(tmp_path):
    draw, calls = Random(1), [call._replace(talk_ms=call.talk_ms + 5_000) for call in draw_calls(400)]
    further = changed(calls[1::40], translated)
    further += [later(call.ring_ms + call.talk_ms + 1_000)(call) for call in calls[2::20]]
    for call in calls[3::20]:
        # Colleagues with one caller number join within seconds, and all are disconnected together.
        delays_ms = [draw.randrange(-9_000, 1_000) for _ in range(2)]
        further += [later(delay_ms)(call)._replace(talk_ms=call.talk_ms - delay_ms) for delay_ms in delays_ms]
    calls += [call._replace(call_id=f"{number}-{call.call_id}") for number, call in enumerate(further)]
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls)
        assert (alpha.sides(), alpha.doubts(), alpha.paired_days()) == (sides_of(calls), [], [])


async def test_a_cdr_for_each_side_and_two_real_twins_ask_nothing(tmp_path):
    calls = draw_calls(80)
    calls += changed(
        [call for call in calls if call.talk_ms][:2],
        later(7),
        lambda call: call._replace(call_id=f"twin-{call.call_id}"),
    )
    async with Carrier(tmp_path) as alpha:
        legs = ((call._replace(supplier="alpha"), other_leg(call)._replace(customer="alpha")) for call in calls)
        await alpha.send(*(leg for both in legs for leg in both))
        assert (alpha.sides(), alpha.doubts(), alpha.paired_days()) == (sides_of(calls), [], [])


@pytest.mark.parametrize("days", [1, 7])
async def test_scheduled_calls_with_other_call_ids_on_another_day_ask_nothing(tmp_path, days):
    calls = draw_calls(40)
    earlier = changed(calls, later(-days * DAY_MS), other_leg)
    async with Carrier(tmp_path) as alpha:
        await alpha.load(*earlier)
        await alpha.load(*calls)
        assert (alpha.sides(), alpha.doubts(), alpha.paired_days()) == (sides_of(earlier + calls), [], [])


@pytest.mark.slow
@pytest.mark.parametrize(
    "fixed", [{}, {"caller": CALL.caller}, {"called": CALL.called}], ids=["mixed", "dialler", "hotline"]
)
@pytest.mark.parametrize("without", [[], NO_ID])
async def test_a_gap_that_is_filled_from_an_export_asks_nothing(tmp_path, fixed, without):
    calls = draw_calls(1_200, span_ms=20 * MINUTE_MS, **fixed)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls[:300], *calls[500:700], *calls[900:])
        await alpha.load(*calls[300:500], without=without)
        await alpha.load(*calls[600:], without=without)
        assert (alpha.sides(), alpha.doubts()) == (sides_of(calls), [])


@pytest.mark.slow
@pytest.mark.parametrize(
    "fixed", [{}, {"caller": CALL.caller}, {"called": CALL.called}], ids=["mixed", "dialler", "hotline"]
)
async def test_two_platforms_that_share_the_traffic_ask_nothing(tmp_path, fixed):
    calls = draw_calls(1_200, span_ms=20 * MINUTE_MS, **fixed)
    async with Carrier(tmp_path) as alpha:
        for first in range(0, len(calls), 40):
            await alpha.send(*calls[first : first + 40 : 2])
            await alpha.send(*calls[first + 1 : first + 40 : 2], platform="opensips")
        assert (alpha.sides(), alpha.doubts()) == (sides_of(calls), [])


@pytest.mark.slow
@pytest.mark.parametrize("interval_ms", [15 * MINUTE_MS, DAY_MS])
async def test_scheduled_calls_in_successive_sources_ask_nothing(tmp_path, interval_ms):
    probes = [
        CALL._replace(called=f"+4930901820{n}", setup_ms=NOON_MS + 9_000 * n, talk_ms=9_000 * n) for n in (1, 2, 3)
    ]
    days = [
        [
            call._replace(call_id=f"{day}-{at_ms}-{call.called}@a", setup_ms=call.setup_ms + day * DAY_MS + at_ms)
            for at_ms in range(0, DAY_MS, interval_ms)
            for call in probes
        ]
        + changed(draw_calls(120, span_ms=30 * MINUTE_MS, seed=day + 9), later(day * DAY_MS))
        for day in (-2, -1, 0)
    ]
    async with Carrier(tmp_path) as alpha:
        await alpha.load(*days[0], without=NO_ID)
        await alpha.load(*days[1], without=NO_ID)
        await alpha.send(*days[2])
        assert (alpha.sides(), alpha.doubts()) == (sides_of([call for day in days for call in day]), [])
        assert not alpha.paired_days()


async def test_a_single_source_starts_no_search(tmp_path):
    async with Carrier(tmp_path) as alpha:
        delivered, calls = alpha.router.store.earlier.delivered, draw_calls(20)
        delivered.keys_with_called_number = None
        await alpha.send(*calls[:10])
        await alpha.send(*calls[10:])
        assert alpha.sides() == sides_of(calls)


async def test_a_cleared_source_is_compared_only_within_the_budget_and_a_new_file_at_once(tmp_path):
    def find_and_note(key_slots, hashes):
        searches.append(key_slots)
        return find(key_slots, hashes)

    first, second = (draw_calls(300, span_ms=10 * MINUTE_MS, seed=seed, talk_ms=30_000 + seed) for seed in (1, 2))
    second = changed(second, later(2 * HOUR_MS))
    async with Carrier(tmp_path) as alpha:
        delivered = alpha.router.store.earlier.delivered
        searches, find = [], delivered.keys_with_called_number
        delivered.keys_with_called_number = find_and_note
        await alpha.send(*first)
        delivered.zone_comparisons.budget_rows = -50_000
        for start in range(2):
            await alpha.send(*second[start::3], platform="opensips")
        searches.clear()
        await alpha.send(*second[2::6], platform="opensips")
        assert not searches

        await alpha.load(*changed(first[:50], later(-HOUR_MS)), without=NO_ID)
        assert alpha.doubts() == [CLOCK] * 50

        delivered.zone_comparisons.budget_rows = 0
        await alpha.send(*changed(first[50:100], other_leg, later(2 * HOUR_MS)), platform="opensips")
        assert alpha.doubts() == [CLOCK] * 100
