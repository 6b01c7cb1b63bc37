"""What each platform's own figures prove, and which ways of not measuring a level catches."""

import json
import shlex
from random import Random

import pytest
from msgspec.structs import replace

from ledger.cdr import CallRecord
from ledger.util.time_units import DAY_MS
from ledgerd.base.schemas.levels import LevelResult, LevelResults
from ledgerd.cdr.platforms.asterisk.adapter import make_asterisk
from ledgerd.governance.level_terms import Safeguards
from ledgerd.governance.levels.counting_loop import Conditions, TrafficCounts
from ledgerd.governance.levels.established import Judge
from ledgerd.governance.levels.measured_shares import find_collapses
from ledgerd.governance.levels.results import verdict_of
from ledgerd.governance.levels.tally import Cell, MonthTally, Tally
from ledgerd.governance.service_level import Level, make_level, make_levels
from ledgerd.records.builder import CarrierProfile, build_record
from ledgerd.setup.config.energy_options import energy_in_country, parse_energy_profile
from tests.integration.node.api.governance.kit import governed_genesis
from tests.ledgerd.cdr.captures.impaired_calls import Script, record_of
from tests.ledgerd.cdr.platforms.kit import ADAPTERS, FIXTURES
from tests.ledgerd.governance.levels.test_counting import total
from tests.ledgerd.records.builder_kit import KEY, SALTS, recorded

LENIENT = {"mos": "mos < 2", "loss": "loss > 9%", "jitter": "jitter > 99ms", "delay": "delay > 900ms"}
POLAND = 600_000
"""A little below its grid, in mg per kWh."""


def built(call: object, energy: dict[str, object] | None = None) -> CallRecord:
    profile = parse_energy_profile(energy or {}, carbon_basis="lifecycle")
    return build_record(call, CarrierProfile(KEY, energy=profile), SALTS).record


def posted(energy: dict[str, object] | None = None, talk_ms: int = 60_000, **fields: str) -> CallRecord:
    times = {"start_time": "1795250000", "end_time": f"{1_795_250_000 + talk_ms / 1000:.3f}"}
    cdr = {"call_id": "a", "from_tag": "1", "sip_code": "200", **times, **fields}
    return built(ADAPTERS["kamailio"].parse(json.dumps(cdr).encode()), energy)


def asterisk() -> CallRecord:
    columns = ["src", "dst", "start", "billsec", "codec", "answer", "end", "disposition", "uniqueid", "quality"]
    row = (
        "+442079460101,+12025550141,2026-11-21 10:00:00,600,PCMA,2026-11-21 10:00:00,2026-11-21 10:10:00,ANSWERED,1.1,"
        "rxjitter=0.001;txjitter=0.001;txcount=30000;rxcount=30000;lp=0;rlp=0;rtt=0.04;avgtxmes=88;avgrxmes=88"
    )
    adapter = make_asterisk({"columns": columns})
    return built(adapter.parse(row.encode()))


def from_file(adapter: str, name: str, line: int | None = None) -> CallRecord:
    data = (FIXTURES / name).read_bytes()
    return built(ADAPTERS[adapter].parse(data if line is None else data.splitlines()[line]))


def is_bad(record: CallRecord, bad: str, **safeguards: object) -> bool:
    counts = total(Conditions.of_level(make_level("a", bad, 0, safeguards=Safeguards(**safeguards))), [record])
    assert (counts.covered, counts.unmeasured) == (1, 0)
    return bool(counts.bad)


def opensips() -> CallRecord:
    records = (from_file("opensips", "opensips/cdrs.jsonl", line) for line in range(6))
    return next(record for record in records if record.quality)


@pytest.mark.parametrize(
    ("make_record", "proven"),
    [
        pytest.param(lambda: built(recorded("answered")), "mos loss jitter delay", id="kamailio"),
        pytest.param(opensips, "mos loss jitter delay", id="opensips"),
        pytest.param(asterisk, "mos loss jitter delay", id="asterisk"),
        pytest.param(lambda: record_of(Script(seconds=20, rtt_ms=80).captured()), "mos loss jitter delay", id="hep"),
        pytest.param(
            lambda: from_file("freeswitch", "freeswitch-1.10.12/incoming-a.cdr.json"), "mos loss", id="freeswitch"
        ),
        pytest.param(lambda: posted(mos_avg="4.4", packets_a="3000", packets_b="3000"), "mos", id="mos and packets"),
        pytest.param(lambda: posted(mos_avg="4.4"), "", id="mos alone"),
        pytest.param(posted, "", id="nothing"),
    ],
)
def test_call_passes_only_on_the_figures_that_its_platform_measures(make_record, proven: str) -> None:
    """A waiver accepts every reported MOS as a measurement, but never a record without one."""
    record = make_record()
    assert [name for name, bad in LENIENT.items() if not is_bad(record, bad)] == proven.split()
    assert is_bad(record, " or ".join([LENIENT["mos"], LENIENT["loss"]])) == ("loss" not in proven)
    assert {is_bad(record, bad, needs_evidence=False) for bad in LENIENT.values()} == {record.quality is None}


def test_default_assumptions_reach_the_floor_whatever_the_duration() -> None:
    """Rounding never makes an honest call bad, and each lower assumption or cleaner grid does."""
    honest = energy_in_country({}, "PL", where="")
    cheats = [honest | {"device_class": "none"}, honest | {"network_method": "power_marginal"}]
    for talk_ms in Random(1).sample(range(1_000, 90_000), 12):
        for bad in ("carbon_per_minute > 50mg", "energy_per_minute > 1Wh"):
            records = [posted(energy, talk_ms) for energy in (honest, honest | {"grid_zone": "NO"}, *cheats, None)]
            verdicts = [is_bad(record, bad, least_intensity_mg_per_kwh=POLAND // 2) for record in records]
            assert verdicts == [False, "carbon" in bad, True, True, True]


def level_of_1_9() -> Level:
    return make_level("good", "mos < 3.6", 20_000, "duration > 10s", is_own_chain=True)


def judge(levels: list[Level], covered: int, bad: int, unmeasured: int, **genesis_changes: object):
    level = levels[0]
    verdict = verdict_of(level.max_ppm, covered, bad, is_partial=False)
    result = LevelResult("carrier-b", verdict, covered, bad, unmeasured, 0, 0, [])
    results = LevelResults(level.name, level.max_ppm, level.covered, level.bad, 1, 1, [result])
    judging = Judge(replace(governed_genesis(), **genesis_changes), levels)
    return judging.verdict(results, result), judging.doubt(results, result)


def test_level_that_is_met_by_leaving_calls_out_needs_a_vote_for_that() -> None:
    """Otherwise it is not established, unless the chain is the carrier's own. A breach stays a breach."""
    old = [level_of_1_9()]
    capped = make_levels("good", "mos < 3.6", 20_000, "duration > 10s", Safeguards(unmeasured_max_ppm=500_000))
    assert [judge(old, *counts)[0] for counts in ((98, 0, 2), (97, 0, 3), (5, 1, 95), (0, 0, 9))] == [
        "met", "not established", "breached", "no verdict",
    ]  # fmt: skip
    assert [judge(capped, 50, 1, unmeasured)[0] for unmeasured in (50, 51)] == ["met", "not established"]
    own = governed_genesis(epoch_slots=120, record_window_ms=366 * DAY_MS)
    assert judge(old, 5, 0, 95, members=own.members[1:], parameters=own.parameters)[0] == "met"

    _, _, _, name, bad, _, limit, _, of, *_ = shlex.split(judge(old, 5, 0, 95)[1].command)
    assert (limit, make_level(name, bad, 20_000, of)) == (
        "2%",
        make_level("good", "mos < 3.6", 20_000, "duration > 10s"),
    )


@pytest.mark.parametrize(
    ("days", "is_collapse"),
    [
        ([(95, 100), (90, 100), (9, 20)], True),
        ([(95, 100), (0, 15), (0, 15)], True),
        ([(95, 100), (90, 100), (10, 20)], False),
        ([(95, 100), (90, 100), (0, 3)], False),
        ([(5, 100), (5, 100), (0, 100)], False),
        ([(95, 100), (0, 100), (95, 100)], False),
    ],
)
def test_collapse_of_a_measured_share_is_named(days: list[tuple[int, int]], is_collapse: bool) -> None:
    """A share must have halved over enough recent calls."""
    cells = {
        Cell("beta", day, 0): list(TrafficCounts(calls=calls, answered=calls, mos_calls=measured))
        for day, (measured, calls) in enumerate(days)
    }
    warnings = list(find_collapses(Tally({"1970-01": MonthTally(cells)}), len(days) - 1))
    assert [(warning.member_id, "with a MOS" in warning.text) for warning in warnings] == [("beta", True)] * is_collapse
