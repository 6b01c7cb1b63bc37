"""A source that repeats another with other times or details is asked about, and one with its own calls is not.

In each test, the doubtful CDRs are left unrecorded, as if they were discarded.
"""

from datetime import UTC, datetime, timedelta
from itertools import permutations
from math import ceil
from random import Random

import pytest

from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.intake.cdr.sensitive_calls import SensitiveCallDetector
from tests.ledgerd.carrier.router.sources_kit import NOON_MS, Call, Carrier, sides_of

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
    "zone with a quarter of an hour": ([later(-345 * MINUTE_MS)], NO_ID + NO_ANSWER),
    "clock": ([later(437_000)], NO_ID + NO_ANSWER),
    "clock with Call-IDs": ([later(-11 * MINUTE_MS)], []),
    "slightly wrong clock": ([later(40_000)], NO_ID),
    "date": ([later(-DAY_MS)], NO_ID + NO_CALLER),
    "zone and duration": ([later(HOUR_MS), in_minutes], NO_ID),
    "zone and both numbers": ([later(HOUR_MS), translated, screened], NO_ID),
    "called number and duration": ([translated, in_minutes], NO_ID),
    "caller and duration": ([screened, in_minutes], NO_ID),
    "Call-ID and duration": ([other_leg, in_minutes], []),
    "called number and start": ([translated, later(50_000)], NO_ID),
    "both numbers": ([translated, screened], NO_ID),
    "both numbers and duration": ([translated, screened, in_minutes], NO_ID),
    "called number and duration, without a caller": ([translated, in_minutes], NO_ID + NO_CALLER + NO_ANSWER),
}


@pytest.mark.slow
@pytest.mark.parametrize("is_export_first", [False, True])
@pytest.mark.parametrize("name", DIFFERENCES)
async def test_only_the_rows_that_repeat_a_call_are_held(tmp_path, name, is_export_first):
    (changes, without), calls = DIFFERENCES[name], draw_calls(90)
    live, rows = calls[:60], changed(calls[30:], *changes)
    async with Carrier(tmp_path) as alpha:
        steps = [lambda: alpha.send(*live), lambda: alpha.load(*rows, without=without)]
        for step in steps[::-1] if is_export_first else steps:
            await step()
        assert alpha.sides() == sides_of(calls[:30] + rows if is_export_first else live + rows[30:])
        assert alpha.doubts()


async def test_single_cdrs_that_share_only_their_times_with_an_export_are_held_or_listed(tmp_path):
    calls = [call for call in draw_calls(40) if call.talk_ms]
    rows = changed(calls, translated, screened, in_minutes)
    async with Carrier(tmp_path) as alpha:
        await alpha.load(*rows, without=NO_ID)
        for call in calls:
            await alpha.send(call)
        assert set(alpha.doubts()) == {DETAILS}
        assert alpha.sides() - alpha.recorded_copies() == sides_of(rows)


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


async def test_an_export_with_the_setup_of_the_last_attempt_is_not_taken_for_a_wrong_clock(tmp_path):
    calls = [call._replace(ring_ms=call.ring_ms + 9_000) for call in draw_calls(30) if call.talk_ms]
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls)
        await alpha.load(*changed(calls, later(8_000)), without=NO_ID + NO_ANSWER)
        assert (alpha.sides(), set(alpha.doubts())) == (sides_of(calls), {"another start time"})


async def test_held_rows_are_recorded_after_a_decision(tmp_path):
    calls = draw_calls(20)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls)
        rows = alpha.read_export(calls, without=NO_ID, zone="Asia/Kolkata")
        await alpha.store_rows(rows)
        await alpha.settle()
        alpha.router.earlier.delivered.mark_separate([row.document for row in rows], NOON_MS)
        await alpha.store_rows(rows)
        await alpha.settle()
        assert alpha.sides() == sides_of(calls + calls)


@pytest.mark.parametrize("shift_ms", [HOUR_MS, -DAY_MS])
async def test_two_files_with_the_same_columns_and_other_clocks_are_asked_about(tmp_path, shift_ms):
    calls = draw_calls(30)
    async with Carrier(tmp_path) as alpha:
        await alpha.load(*calls, without=NO_ID)
        await alpha.load(*changed(calls, later(shift_ms)), without=NO_ID)
        assert (alpha.sides(), set(alpha.doubts())) == (sides_of(calls), {CLOCK})


@pytest.mark.parametrize("is_export_first", [False, True])
async def test_rows_with_the_day_and_the_month_swapped_are_held(tmp_path, is_export_first):
    days = (datetime.fromtimestamp(NOON_MS / 1000, UTC) - timedelta(back) for back in range(300))
    recent = [day for day in days if day.day <= 12]
    day, swapped = next(
        pair
        for pair in permutations(recent, 2)
        if (pair[0].day, pair[0].month, pair[0].year) == (pair[1].month, pair[1].day, pair[1].year)
    )
    live, rows = (changed(draw_calls(30), later(int(each.timestamp()) * 1000 - NOON_MS)) for each in (day, swapped))
    async with Carrier(tmp_path) as alpha:
        steps = [lambda: alpha.send(*live), lambda: alpha.load(*rows, without=NO_ID + NO_ANSWER)]
        for step in steps[::-1] if is_export_first else steps:
            await step()
        assert (alpha.sides(), set(alpha.doubts())) == (sides_of(live), {CLOCK})


@pytest.mark.parametrize("shift_ms", [-5 * DAY_MS + HOUR_MS, -100 * DAY_MS])
async def test_rows_that_repeat_the_calls_of_any_other_date_are_listed(tmp_path, shift_ms):
    calls = draw_calls(30)
    async with Carrier(tmp_path) as alpha:
        await alpha.load(*calls, without=NO_ID)
        await alpha.load(*changed(calls, later(shift_ms)), without=NO_ID)
        assert (alpha.sides(), alpha.doubts()) == (sides_of(calls + calls), [])
        assert alpha.recorded_copies() == sides_of(call for call in calls if call.talk_ms)


async def test_a_file_with_only_setup_times_is_found_in_one_with_only_answer_times_in_another_zone(tmp_path):
    calls = draw_calls(40, talk_ms=0)
    calls = [call._replace(talk_ms=3_000 * number + 5_000) for number, call in enumerate(calls)]
    async with Carrier(tmp_path) as alpha:
        await alpha.load(*calls, without=NO_ID + NO_ANSWER)
        await alpha.load(*calls, without=NO_ID + NO_SETUP, zone="Asia/Kolkata")
        assert (alpha.sides(), set(alpha.doubts())) == (sides_of(calls), {CLOCK})


@pytest.mark.parametrize(
    ("changes", "without", "doubt"),
    [
        ([later(HOUR_MS)], NO_ID, CLOCK),
        ([later(11 * MINUTE_MS)], [], CLOCK),
        ([translated, in_minutes], NO_ID, DETAILS),
        ([screened, in_minutes], NO_ID, DETAILS),
        ([translated, later(50_000)], NO_ID, DETAILS),
        ([translated, later(50_000)], [], "another number"),
    ],
)
async def test_a_single_call_is_enough_where_chance_cannot_explain_it(tmp_path, changes, without, doubt):
    async with Carrier(tmp_path) as alpha:
        await alpha.send(CALL)
        await alpha.load(*changed([CALL], *changes), without=without)
        assert (alpha.sides(), alpha.doubts()) == (sides_of([CALL]), [doubt])


@pytest.mark.parametrize(
    "changes", [[other_leg, in_minutes], [other_leg, translated, in_minutes], [other_leg, screened, later(50_000)]]
)
async def test_one_odd_row_in_a_matching_export_is_held(tmp_path, changes):
    calls = [*draw_calls(30), CALL]
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls)
        await alpha.load(*calls[:-1], *changed([CALL], *changes))
        assert (alpha.sides(), alpha.doubts()) == (sides_of(calls), [DETAILS])


@pytest.mark.parametrize("step", [1, 30])
async def test_a_second_platform_with_its_own_call_ids_is_asked_about_whichever_reports_first(tmp_path, step):
    calls, draw = [CALL, *draw_calls(29)], Random(1)
    async with Carrier(tmp_path) as alpha:
        for first in range(0, len(calls), step):
            own = calls[first : first + step]
            for platform, cdrs in draw.sample([("kamailio", own), ("opensips", changed(own, other_leg))], 2):
                await alpha.send(*cdrs, platform=platform)
        assert (alpha.sides(), set(alpha.doubts())) == (sides_of(calls), {CALL_ID})


async def test_evidence_from_single_cdrs_adds_up(tmp_path):
    calls = [call for call in draw_calls(30) if call.talk_ms]
    async with Carrier(tmp_path) as alpha:
        await alpha.load(*changed(calls, later(437_000)), without=NO_ID)
        for call in calls:
            await alpha.send(call)
        # The first one could be a redial.
        assert (alpha.sides(), set(alpha.doubts())) == (sides_of([*calls, calls[0]]), {CLOCK})
        assert alpha.recorded_copies() == sides_of(calls[:1])


@pytest.mark.slow
@pytest.mark.parametrize("platform", ["kamailio", "opensips"])
async def test_copies_from_before_the_evidence_are_named_also_after_a_restart(tmp_path, platform):
    calls = draw_calls(64, span_ms=HOUR_MS)
    repeated = [call for call in calls[40:] if call.talk_ms]
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls[:40:2])
        await alpha.send(*calls[1:40:2], platform=platform)
        for call in repeated:
            await alpha.send(call)
            await alpha.send(other_leg(call), platform=platform)
            if call == repeated[1]:
                await alpha.__aexit__()
                await alpha.__aenter__()
        assert set(alpha.doubts()) == {CALL_ID}
        assert alpha.recorded_copies()
        assert alpha.sides() - alpha.recorded_copies() == sides_of(calls[:40] + repeated)


@pytest.mark.parametrize("order", ["together", "alternating", "later"])
async def test_two_servers_of_one_kind_that_report_the_same_calls_are_asked_about(tmp_path, order):
    calls = draw_calls(60)
    calls += changed(calls[-3:], later(900), lambda call: call._replace(call_id=f"twin-{call.call_id}"))
    copies = changed(calls, other_leg, later(15))
    steps = {
        "together": [calls + copies],
        "alternating": [own[first : first + 21] for first in (0, 21, 42) for own in (calls, copies)],
        "later": [calls, copies],
    }
    async with Carrier(tmp_path) as alpha:
        for cdrs in [*steps[order], calls, copies]:
            await alpha.send(*cdrs)
        assert (alpha.sides(), alpha.doubts(), alpha.recorded_copies()) == (sides_of(calls), [CALL_ID] * 63, {})
        await alpha.decide("record")
        assert (alpha.sides(), alpha.doubts()) == (sides_of(calls + copies), [])


@pytest.mark.parametrize("step", [20, 1_000])
@pytest.mark.parametrize(
    ("changes", "doubt"),
    [
        ([], CALL_ID),
        ([translated], "another number"),
        ([screened], "another number"),
        ([later(4_000)], "another start time"),
    ],
    ids=["equal", "translated", "screened", "clock"],
)
async def test_a_server_that_repeats_a_tenth_of_the_calls_is_asked_about(tmp_path, changes, doubt, step):
    calls = [call._replace(talk_ms=call.talk_ms + 5_000) for call in draw_calls(300) if call.talk_ms]
    cdrs = sorted(calls + changed(calls[::10], other_leg, later(15), *changes), key=lambda call: call.setup_ms)
    async with Carrier(tmp_path) as alpha:
        for first in range(0, len(cdrs), step):
            await alpha.send(*cdrs[first : first + step])
        assert (alpha.sides() - alpha.recorded_copies(), set(alpha.doubts())) == (sides_of(calls), {doubt})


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
        assert (alpha.sides(), alpha.doubts(), await alpha.review()) == (sides_of(calls), [], {})


@pytest.mark.parametrize("platform", ["kamailio", "opensips"])
async def test_the_look_back_covers_days_in_pieces_and_continues_after_a_restart(tmp_path, monkeypatch, platform):
    monkeypatch.setattr("ledgerd.carrier.duplicates.overlaps.hindsight.PIECE_CALLS", 4)
    calls = [call for call in changed(draw_calls(60, span_ms=5 * DAY_MS), later(-4 * DAY_MS)) if call.talk_ms]
    last = draw_calls(12, span_ms=MINUTE_MS, seed=2)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls)
        await alpha.send(*(copies := changed(calls, other_leg)), platform=platform)
        # Record them, as if they had arrived before there was enough evidence.
        await alpha.decide("record")
        with alpha.router.vault.transaction() as db:
            for table in ("doubtful_side", "source_overlap", "twin_slot", "recorded_copy"):
                db.execute(f"DELETE FROM {table}")
        await alpha.send(*last)
        cdrs = (call.cdr() if platform == "kamailio" else call.opensips_event() for call in changed(last, other_leg))
        await alpha.post(*cdrs, platform=platform)
        await alpha.router.step()
        assert alpha.router.earlier.delivered.overlaps.look_backs()
        await alpha.__aexit__()
        await alpha.__aenter__()
        await alpha.settle()
        assert (alpha.recorded_copies(), alpha.router.earlier.delivered.overlaps.look_backs()) == (sides_of(copies), [])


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
        assert (alpha.sides(), alpha.doubts(), await alpha.review()) == (sides_of(calls), [], {})


@pytest.mark.parametrize("without", [NO_ID, NO_ID + NO_SETUP])
@pytest.mark.parametrize("timer_ms", [1_800_000, 1_680_000, 180_000])
async def test_the_unmarked_parts_of_a_call_that_was_recorded_whole_are_held(tmp_path, without, timer_ms):
    whole, answer_ms = CALL._replace(talk_ms=2 * timer_ms + 100_000), CALL.setup_ms + CALL.ring_ms
    parts = [
        CALL._replace(talk_ms=timer_ms),
        CALL._replace(setup_ms=answer_ms + timer_ms, ring_ms=0, talk_ms=timer_ms),
        CALL._replace(setup_ms=answer_ms + 2 * timer_ms, ring_ms=0, talk_ms=whole.talk_ms - 2 * timer_ms),
    ]
    other = CALL._replace(setup_ms=answer_ms + 200_000, ring_ms=0, talk_ms=200_000)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(whole)
        for row in alpha.read_export([other, *parts[::-1]], without=without):
            await alpha.store_rows([row])
            await alpha.settle()
        assert (alpha.sides(), alpha.doubts()) == (sides_of([whole, other]), ["another duration"] * 3)


@pytest.mark.parametrize(("timer_ms", "later_ring_ms"), [(600_000, 0), (1_800_000, 0), (1_800_000, 3_000)])
async def test_the_later_parts_of_many_calls_do_not_free_their_first_parts(tmp_path, timer_ms, later_ring_ms):
    """They look like copies with a constant offset. Parts that seem to ring are recognised only by that."""
    calls, rows = [call._replace(ring_ms=3_000) for call in draw_calls(60)], []
    calls[::5] = [call._replace(talk_ms=timer_ms + 9_000 * (1 + n)) for n, call in enumerate(calls[::5])]
    for call in calls:
        rows.append(call._replace(talk_ms=min(call.talk_ms, timer_ms)))
        if call.talk_ms > timer_ms:
            setup_ms = call.setup_ms + call.ring_ms + timer_ms - later_ring_ms
            rows.append(call._replace(setup_ms=setup_ms, ring_ms=later_ring_ms, talk_ms=call.talk_ms - timer_ms))
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls)
        await alpha.load(*rows, without=NO_ID)
        await alpha.decide("discard")
        assert (alpha.sides(), alpha.doubts()) == (sides_of(calls), [])


@pytest.mark.parametrize("days", [1, 7])
async def test_scheduled_calls_with_other_call_ids_on_another_day_ask_nothing(tmp_path, days):
    calls = draw_calls(40)
    earlier = changed(calls, later(-days * DAY_MS), other_leg)
    async with Carrier(tmp_path) as alpha:
        await alpha.load(*earlier)
        await alpha.load(*calls)
        assert (alpha.sides(), alpha.doubts(), await alpha.review()) == (sides_of(earlier + calls), [], {})


@pytest.mark.parametrize("is_first_live", [False, True])
async def test_a_sensitive_call_in_two_sources_is_asked_about(tmp_path, is_first_live):
    call = CALL._replace(supplier="alpha")
    async with Carrier(tmp_path) as alpha:
        linking = alpha.router.intake.sensitive.linking
        alpha.router.intake.sensitive = SensitiveCallDetector(frozenset([call.called]), (), "GB", linking)
        await (alpha.send(call) if is_first_live else alpha.load(call, without=NO_ID, has_milliseconds=True))
        await alpha.load(call, without=NO_ID)
        assert (alpha.sides(), alpha.doubts()) == (sides_of([call]), [MISSING_NUMBER])


async def test_a_row_without_a_caller_is_not_dropped_for_a_call_of_another_switch(tmp_path):
    hotline = draw_calls(40, span_ms=10 * MINUTE_MS, called=CALL.called)
    ours, theirs = [CALL, *hotline[::2]], [CALL._replace(caller="+33199005555"), *hotline[1::2]]
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*ours)
        await alpha.load(*theirs, without=NO_ID + NO_CALLER)
        assert MISSING_NUMBER in alpha.doubts()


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
        assert not await alpha.review()


async def test_a_single_source_starts_no_search(tmp_path):
    async with Carrier(tmp_path) as alpha:
        delivered, calls = alpha.router.earlier.delivered, draw_calls(20)
        delivered.keys_in_slots = None
        await alpha.send(*calls[:10])
        await alpha.send(*calls[10:])
        assert alpha.sides() == sides_of(calls)
