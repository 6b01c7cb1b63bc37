"""The generated loop, from a user's words to the counts."""

import json
from importlib.resources import files
from random import Random

import msgspec
import pytest
from msgspec.structs import asdict, replace

from ledger.block import BodyItem, void_bitmap
from ledger.cdr import CallRecord, Conference, ConferenceRecord, ConferenceTopology, LinkedRecord, StreamRecord
from ledger.codec import encode
from ledger.errors import EncodingError
from ledger.readable_json import from_readable
from ledger.rules.written_rule_compiler import FIELDS, compile_condition, parse_rule
from ledger.transaction import make_transaction, tx_id_of
from ledger.util.time_units import DAY_MS
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.base.schemas.levels import LevelResult
from ledgerd.carrier.billing.legs.leg_facts import is_delivered
from ledgerd.governance.level_terms import Safeguards
from ledgerd.governance.levels.counting_loop import Conditions, LevelCounts
from ledgerd.governance.levels.results import (
    AdoptedLevel,
    CountedRange,
    MonthLevels,
    is_worth_a_warning,
    month_results,
    verdict_of,
)
from ledgerd.governance.levels.tally import BlockCounter, add_columns
from ledgerd.governance.rule_translation import translate_rule
from ledgerd.governance.service_level import make_level, parse_limit
from tests.ledgerd.audit.chains import SUBMIT_KEYS, make_record
from tests.ledgerd.governance.levels import model

TIME_MS = 1_789_000_000_000
MONTH = "2026-09"


def block_of(items: list[bytes], void: frozenset[int] = frozenset()) -> RawBlock:
    transaction = make_transaction(
        items, key=SUBMIT_KEYS["alfa"], member_id="alfa", chain_id=bytes(32), created_ms=1, expires_ms=2
    )
    body = [BodyItem(tx_id_of(transaction.envelope), void_bitmap(void, len(items)))]
    return RawBlock(1, None, b"", encode(body), [encode(transaction)])


def stream_record() -> CallRecord:
    vectors = json.loads((files("ledger.rules") / "vectors" / "streaming-1.json").read_bytes())
    return from_readable(vectors["base"], StreamRecord)


def mixed_records(seed: int) -> list[CallRecord]:
    """Return records of all four versions."""
    random = Random(seed)
    records = [model.random_record(random, call, TIME_MS + random.randrange(3 * DAY_MS)) for call in range(900)]
    for index in range(0, 300, 3):
        records[index] = LinkedRecord(**asdict(records[index]) | {"version": 2, "link": bytes(40)})
        conference = {"version": 4, "link": bytes(40), "conference": Conference(ConferenceTopology.SFU, 3)}
        records[index + 1] = ConferenceRecord(**asdict(records[index + 1]) | conference)
    return [*records, replace(stream_record(), setup_ms=TIME_MS, answer_ms=TIME_MS + 1, end_ms=TIME_MS + 99_000)]


def safeguards_of(level: model.ModelLevel) -> Safeguards:
    unmeasured_max_ppm = parse_limit(level.unmeasured_max) if level.unmeasured_max else None
    return Safeguards(least_intensity_mg_per_kwh=200_000, unmeasured_max_ppm=unmeasured_max_ppm)


def total(conditions: Conditions, records: list[CallRecord]) -> LevelCounts:
    counter = BlockCounter([conditions])
    counter.add(block_of([*map(encode, records)]))
    months = counter.tallies()[conditions].months.values()
    return LevelCounts(*add_columns(row for month in months for row in month.cells.values()))


@pytest.mark.parametrize("seed", range(3))
def test_levels_and_figures_equal_the_model(seed: int) -> None:
    """One pass gives each level's counts by day, and the month's figures, without duplicates."""
    records = mixed_records(seed)
    void = frozenset(range(5, 900, 17))
    levels = MonthLevels(
        [
            AdoptedLevel(make_level(name, level.bad_text, 20_000, level.of, safeguards=safeguards_of(level)))
            for name, level in model.LEVELS.items()
        ]
    )
    counter = BlockCounter(levels.counted)
    counter.add(block_of([*map(encode, records)], void))
    results = month_results(CountedRange(MONTH, 1, TIME_MS), levels, counter.tallies(), [])
    counted = [record for index, record in enumerate(records) if index not in void]
    for level in results.levels:
        expected = model.count(model.LEVELS[level.name], (("alfa", record) for record in counted))
        assert model.counts_in(MONTH, msgspec.to_builtins(level.members)) == expected
        assert 0 < level.members[0].bad < level.members[0].covered
    (figures,) = results.members
    calls = [record for record in counted[:-1] if not model.is_users(record)]
    mos = [record.quality.mean.mos_milli for record in calls if record.quality]
    assert (figures.calls, figures.sessions, figures.user_records) == (len(calls), 1, len(counted) - len(calls) - 1)
    assert (figures.answered, figures.talk_ms) == (
        sum(bool(each.answer_ms) for each in calls),
        sum(map(model.talk_ms, calls)),
    )
    assert [(scale.calls, scale.sum_milli) for scale in figures.mos] == [(len(mos), sum(mos))]
    assert figures.energy_mj == sum(model.energy_mj(record) for record in counted if record.energy)
    assert figures.co2_ug == sum(record.energy.co2_ug for record in counted if record.energy)


def test_loop_agrees_with_the_chain_on_every_field() -> None:
    """Missing fields, streams and the division of negative numbers behave as in a written rule."""
    records = [record for record in mixed_records(0)[280:] if not model.is_users(record)][-200:]
    texts = ["(setup_ms - end_ms) // 7_000 == -3", 'energy.grid_zone != "GB"']
    for path, field in FIELDS.items():
        is_number = field.names is None and not field.is_text
        texts += [f"not has({path})", *([f"not {path} % 2 == 1"] if is_number else [])]
    for text in texts:
        find = compile_condition(parse_rule(text))
        counts = total(Conditions.of_rule(text), records)
        assert counts.bad + counts.bad_outside == sum(find([record]) is not None for record in records), text


@pytest.mark.parametrize("sign", ["<", "<=", ">", ">="])
def test_comparison_per_minute_is_exact(sign: str) -> None:
    records = [record for record in mixed_records(1) if record.energy and record.answer_ms]
    compare = {"<": int.__lt__, "<=": int.__le__, ">": int.__gt__, ">=": int.__ge__}[sign]
    expected = sum(compare(record.energy.co2_ug * 60_000, 2_000 * model.talk_ms(record)) for record in records)
    assert total(Conditions.of_rule(translate_rule(f"carbon_per_minute {sign} 2mg")), records).bad == expected


def test_failed_calls_are_those_that_ner_counts() -> None:
    find = compile_condition(parse_rule(translate_rule("failed")))
    unanswered = replace(make_record(1, end_ms=TIME_MS), answer_ms=0)
    for sip_code in (0, 200, 404, 408, 480, 486, 487, 503, 600, 603):
        for cause in range(128):
            record = replace(unanswered, sip_code=sip_code, q850_cause=cause)
            assert (find([record]) is not None) == (not is_delivered(record))


def test_streams_are_covered_only_if_the_level_names_them() -> None:
    level = make_level("smooth", "stream.played_ms < 1", 0, 'service == "streaming"')
    assert total(Conditions.of_level(level), mixed_records(0)).covered == 1
    assert total(Conditions.of_level(make_level("long", "duration > 1s", 0)), [stream_record()]).covered == 0


def test_own_chain_covers_only_records_with_energy() -> None:
    """There, the second record of a transit call has the quality of the first."""
    second = [make_record(0, end_ms=TIME_MS)]
    shared, own = (
        make_level("green", "carbon > 1g", 0, safeguards=Safeguards(least_intensity_mg_per_kwh=0), is_own_chain=is_own)
        for is_own in (False, True)
    )
    assert total(Conditions.of_level(shared), second)[:3] == (1, 1, 0)
    assert total(Conditions.of_level(own), second)[:3] == (0, 0, 1)


@pytest.mark.parametrize("item", [b"\x01", encode([1, "text"] * 10), encode([None] * 19)])
def test_unreadable_record_is_an_error_of_its_block(item: bytes) -> None:
    """An audit counts a block before it has checked it."""
    with pytest.raises(EncodingError, match="height 1"):
        BlockCounter([Conditions.of_rule("codec > 1")]).add(block_of([item]))


@pytest.mark.parametrize(
    ("covered", "bad", "is_partial", "verdict"),
    [(50, 1, False, "met"), (49, 1, False, "breached"), (0, 0, False, "no verdict"), (50, 0, True, "partial")],
)
def test_verdict_is_exact_and_needs_all_calls(covered: int, bad: int, is_partial: bool, verdict: str) -> None:
    assert verdict_of(20_000, covered, bad, is_partial=is_partial) == verdict


@pytest.mark.parametrize(
    ("day", "covered", "bad", "is_warned"),
    [
        (1, 3, 1, False),
        (1, 100, 3, False),
        (1, 100, 8, True),
        (1, 10**6, 20_500, True),
        (8, 100, 3, True),
        (8, 100, 2, False),
    ],
)
def test_young_month_warns_only_beyond_chance(day: int, covered: int, bad: int, is_warned: bool) -> None:
    result = LevelResult(
        member_id="alfa",
        verdict="breached",
        covered=covered,
        bad=bad,
        unmeasured=0,
        user_covered=0,
        user_bad=0,
        days=[],
    )
    assert is_worth_a_warning(20_000, result, (day - 1) * DAY_MS) == is_warned
