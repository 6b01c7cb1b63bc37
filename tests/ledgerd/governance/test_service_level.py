"""The form in which the chain stores a level, and its words."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.errors import FieldError
from ledger.state_entries import RuleEffect, WrittenRule
from ledgerd.governance.level_terms import Safeguards
from ledgerd.governance.service_level import PPM, explain_level, level_of, levels_in, make_level, parse_limit

TEXT = "(answer_ms > 0) and (codec == 8)"


def test_level_has_the_specified_form() -> None:
    rule = make_level("good-calls", "mos < 3.6", parse_limit("2%"), "answered and duration > 10s").to_rule()
    assert rule == WrittenRule(
        "good-calls.max-2",
        RuleEffect.FLAG,
        '(answer_ms > 0 and end_ms - answer_ms > 10_000 and service != "streaming") and '
        "(not has(quality.mean.mos_milli) or not has(quality.samples) or quality.mean.mos_milli < 3_600 or "
        "(packets_sent + packets_received == 0 and quality.samples < 2))",
    )
    own = make_level("good-calls", "mos < 3.6", parse_limit("2%"), "answered and duration > 10s", is_own_chain=True)
    assert own.to_rule().text == (
        '(answer_ms > 0 and end_ms - answer_ms > 10_000 and service != "streaming" and (has(quality.mean.mos_milli) or '
        "has(energy.co2_ug))) and (not has(quality.mean.mos_milli) or quality.mean.mos_milli < 3_600)"
    )


@given(
    st.integers(0, PPM - 1),
    st.sampled_from(["(mos < 3) and (delay > 1s)", 'energy.grid_zone == ") and ("', "energy_per_minute > 1Wh"]),
    st.sampled_from(["", "(codec == 8) and (answered)", "duration > 1s or codec == 8"]),
)
def test_every_level_is_read_back_from_its_rule(max_ppm: int, bad: str, of: str) -> None:
    level = make_level("a.b-1", bad, max_ppm, of)
    assert level_of(level.to_rule()) == level


@pytest.mark.parametrize(
    ("name", "verdict", "text"),
    [
        ("a.max-2", RuleEffect.REFUSE, TEXT),
        *((name, RuleEffect.FLAG, TEXT) for name in ("a", "a.max-02", "a.max-2.0", "a.max-100", "a.max-0.00001")),
        ("a.max-2", RuleEffect.FLAG, "answer_ms > 0 and codec == 8"),
        ("a.max-2", RuleEffect.FLAG, "(answer_ms > 0) or (codec == 8)"),
        ("a.max-2", RuleEffect.FLAG, f'{TEXT} and (leg == "transit")'),
        ("a.max-2", RuleEffect.FLAG, "(1 < 2) and (codec == 8)"),
    ],
)
def test_other_rules_are_no_levels(name: str, verdict: RuleEffect, text: str) -> None:
    assert level_of(WrittenRule(name, verdict, text)) is None


def test_strictest_of_two_limits_is_the_level() -> None:
    rules = [WrittenRule(name, RuleEffect.FLAG, TEXT) for name in ("a.max-10", "a.max-9")]
    assert [level.max_ppm for level in levels_in(rules)] == [90_000]


def test_voters_read_ordinary_words_and_units() -> None:
    level = make_level("green", "carbon_per_minute > 50mg or jitter > 30ms", 5_000, "duration > 10s", is_own_chain=True)
    assert explain_level(level) == [
        "At most 0.5 % of a member's covered calls in a month (UTC) may be bad.",
        "A call is covered if it was answered and its time from answer to end is above 10 s.",
        (
            "A covered call is bad if its jitter is missing or its carbon footprint is missing or its carbon footprint "
            "is above 50 mg per minute or its jitter is above 30 ms."
        ),
        "Streaming sessions are not covered.",
        (
            "Records with no energy figures, such as the second record of a transit call, are not "
            "covered. They are reported as unmeasured."
        ),
        "Jitter that was not measured is recorded as 0.",
    ]
    floors = Safeguards(least_intensity_mg_per_kwh=41_500)
    assert explain_level(make_level("green", "carbon_per_minute > 50mg", 0, safeguards=floors))[2:] == [
        "A covered call is bad if its carbon footprint is missing or its carbon footprint is above 50 mg per minute.",
        "It is also bad if it assumes less than 2.5 W for the device and the network together.",
        "It is also bad if it claims a grid with less than 41.5 g CO2e per kWh.",
        "Streaming sessions are not covered.",
    ]
    assert explain_level(make_level("a", "mos < 3.6 or loss > 1%", 0, "duration > 10s"))[2:4] == [
        (
            "A covered call is bad if its MOS is missing or its packet loss is missing or its MOS is below 3.6 or its "
            "packet loss is above 1 %."
        ),
        "It is also bad if it has a MOS, but no packets and at most one sample.",
    ]
    assert explain_level(make_level("ner", "failed", 0, "attempts"))[1:3] == [
        "A call is covered if it was attempted.",
        "A covered call is bad if it failed in the network, as NER counts.",
    ]


@pytest.mark.parametrize(
    ("name", "bad", "words"),
    [
        ("Good", "mos < 3", "invalid level name"),
        ("a.max-2", "mos < 3", "must not contain its limit"),
        ("a.measured", "mos < 3", "reserved"),
        ("a", "carbon > 1g", "--cleanest-grid"),
        ("a", "failed", "--of attempts"),
        ("a", "stream.played_ms < 5", "does not cover them"),
        ("a", "energy > 1Wh or energy_per_minute > 1Wh or energy < 1J", "too complex"),
    ],
)
def test_level_that_cannot_work_is_refused(name: str, bad: str, words: str) -> None:
    with pytest.raises(FieldError) as caught:
        make_level(name, bad, 20_000)
    assert words in caught.value.sentence()


@pytest.mark.parametrize("text", ["2", "0.02", "100%", "-1%", "2,5%", "0.00001%"])
def test_limit_needs_a_percent_sign_and_must_be_exact(text: str) -> None:
    with pytest.raises(FieldError):
        parse_limit(text)
