"""A source reports calls twice if a fifth of a partner's answered calls of a day, and at least 20, come in pairs."""

from math import ceil

import pytest

from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.carrier.mediation.duplicates import paired_calls
from ledgerd.carrier.mediation.duplicates.paired_calls import PairedDay
from tests.ledgerd.carrier.mediation.duplicates.test_zone_copies import NO_ID, changed, later, other_leg
from tests.ledgerd.carrier.mediation.router.sources_kit import NOON_MS, Call, Carrier, sides_of

pytestmark = pytest.mark.usefixtures("fixed_date")
DAY = NOON_MS // DAY_MS
SLOT_MS = 1 << 18


def make_calls(count):
    """Return answered calls, each in the middle of the time in which hashes of numbers can be compared."""
    first_ms = NOON_MS // SLOT_MS * SLOT_MS + 2 * MINUTE_MS
    return [
        Call(f"{n}@example.com", first_ms + n * SLOT_MS, talk_ms=30_400 + 1_000 * n, called=f"+44207946{n:04}")
        for n in range(count)
    ]


def longer(excess_ms):
    return lambda call: call._replace(talk_ms=call.talk_ms + excess_ms)


@pytest.mark.parametrize(("pairs", "others", "is_found"), [(10, 80, True), (10, 81, False), (9, 0, False)])
async def test_a_fifth_of_the_calls_and_twenty_decide_and_nothing_is_held(tmp_path, pairs, others, is_found):
    calls = make_calls(pairs + others)
    copies = changed(calls[:pairs], other_leg, later(40))
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls)
        assert alpha.paired_days() == []
        await alpha.send(*copies)
        seconds = sum(ceil(call.talk_ms / 1000) for call in copies)
        expected = [PairedDay(DAY, partner, pairs, seconds) for partner in ("ash", "dune")]
        assert alpha.paired_days() == (expected if is_found else [])
        assert (alpha.sides(), alpha.doubts()) == (sides_of(calls + copies), [])


@pytest.mark.parametrize(
    ("change", "partners"),
    [
        (later(2_000), ["ash", "dune"]),
        (later(2_001), []),
        (longer(1_000), ["ash", "dune"]),
        (longer(1_001), []),
        (lambda call: call._replace(caller="+33199005678"), []),
        (lambda call: call._replace(called="+442079461234"), []),
        (lambda call: call._replace(supplier="elm"), ["ash"]),
        (lambda call: call._replace(customer="dune", supplier="ash"), []),
    ],
)
async def test_a_pair_has_one_partner_and_side_and_equal_numbers_and_times(tmp_path, change, partners):
    calls = make_calls(20)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls, *changed(calls, other_leg, change))
        assert [paired.partner for paired in alpha.paired_days()] == partners


async def test_a_file_that_has_each_row_twice_is_found_and_one_that_is_sent_twice_is_not(tmp_path):
    calls = make_calls(20)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls)
        await alpha.send(*calls)
        await alpha.load(*calls, without=NO_ID)
        assert alpha.paired_days() == []
        next_day = changed(calls, later(DAY_MS))
        await alpha.load(*next_day, *next_day, without=NO_ID)
        assert (len(alpha.doubts()), alpha.paired_days()) == (20, [])
        await alpha.decide("record")
        assert [(paired.day, paired.pairs) for paired in alpha.paired_days()] == [(DAY + 1, 20)] * 2


@pytest.fixture
def counted_slots(monkeypatch):
    def count_and_note(counter, slot):
        slots.append(slot)
        count(counter, slot)

    slots, count = [], paired_calls._SlotCounter.count
    monkeypatch.setattr(paired_calls._SlotCounter, "count", count_and_note)
    monkeypatch.setattr(paired_calls, "COMMIT_CALLS", 7)
    return slots


async def test_only_the_slots_with_new_calls_are_read_even_after_a_restart(tmp_path, counted_slots):
    calls = make_calls(20)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls, *changed(calls[1:], other_leg))
        await alpha.router.count_pairs()
        assert counted_slots == [call.setup_ms // SLOT_MS for call in calls]
    counted_slots.clear()
    async with Carrier(tmp_path) as alpha:
        assert ([paired.pairs for paired in alpha.paired_days()], counted_slots) == ([19, 19], [])
        await alpha.send(other_leg(calls[0]))
        assert [paired.pairs for paired in alpha.paired_days()] == [20, 20]
        assert counted_slots == [calls[0].setup_ms // SLOT_MS]


async def test_the_calls_of_a_release_without_counts_are_counted(tmp_path):
    calls = make_calls(20)
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls, *changed(calls, other_leg))
        with alpha.router.vault.transaction() as db:
            db.execute("DROP TABLE slot_pairs")
            db.execute("DROP TABLE uncounted_slot")
    async with Carrier(tmp_path) as alpha:
        assert [paired.pairs for paired in alpha.paired_days()] == [20, 20]


async def test_a_slot_around_midnight_counts_for_both_days(tmp_path):
    midnight_ms = next(day * DAY_MS for day in range(DAY, 0, -1) if 70_000 < day * DAY_MS % SLOT_MS < 190_000)
    setups_ms = [midnight_ms // SLOT_MS * SLOT_MS] * 10 + [midnight_ms] * 12
    calls = [call._replace(setup_ms=setup_ms) for call, setup_ms in zip(make_calls(22), setups_ms, strict=True)]
    day = midnight_ms // DAY_MS
    async with Carrier(tmp_path) as alpha:
        await alpha.send(*calls, *changed(calls, other_leg))
        found = alpha.router.store.earlier.delivered.pairs.find([day - 1, day])
        assert {(paired.day, paired.pairs) for paired in found} == {(day - 1, 10), (day, 12)}
