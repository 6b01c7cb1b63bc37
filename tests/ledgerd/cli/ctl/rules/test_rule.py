"""``ledgerctl rule check``, and what the guide shows of it."""

import shlex
from pathlib import Path
from typing import Any

import pytest

from ledger.rules.written_rule_compiler import parse_rule
from ledgerd.governance.rule_words import rule_text

GUIDE = (Path(__file__).parents[5] / "docs" / "operate" / "members.md").read_text(encoding="utf-8")


def test_rule_command_output_matches_the_guide(ctl: Any) -> None:
    (block,) = [block.split("\n\n")[0] for block in GUIDE.split("    $ ledgerctl ")[1:] if block.startswith("rule")]
    command, *said = block.splitlines()
    done = ctl(*shlex.split(command))
    assert (done.status, done.out.splitlines()) == (0, [line.removeprefix("    ") for line in said])


@pytest.mark.parametrize(
    ("rule", "words"),
    [
        ("answer_ms == 0 and packets_sent > 3", "answer_ms is 0 and packets_sent is above 3"),
        ("not (answer_ms == 0 or codec != 8)", "not (answer_ms is 0 or codec is not 8)"),
        ("(end_ms - setup_ms) // 1000 >= 7", "(end_ms less setup_ms) divided by 1,000 is at least 7"),
        ("end_ms - (answer_ms - setup_ms) <= 5", "end_ms less (answer_ms less setup_ms) is at most 5"),
        ("end_ms - setup_ms < 90_000", "end_ms less setup_ms is below 90,000 (90 s)"),
        ("-packets_sent * 2 + 1 < 0", "(minus packets_sent) times 2 plus 1 is below 0"),
        ('energy.grid_zone == "GB"', 'energy.grid_zone is "GB"'),
    ],
)
def test_rule_is_rendered_in_plain_english(rule: str, words: str) -> None:
    assert rule_text(parse_rule(rule)) == words


@pytest.mark.parametrize(
    ("rule", "what", "place"),
    [
        ('service == "vioce"', "must be one of: voice", 13),
        ('codec == "opus"', "codec must be compared with a number", 11),
        ("end_ms", "must be a condition", 1),
    ],
)
def test_rule_error_gives_the_character_position(ctl: Any, rule: str, what: str, place: int) -> None:
    done = ctl("rule", "check", rule)
    assert done.status == 1
    assert what in done.err
    assert f"at character {place}:" in done.err


@pytest.mark.parametrize(
    ("rule", "advice"),
    [
        ('service = "voice"', "Write == instead of ="),
        ("sip_code > 300 && answer_ms > 0", "Write and instead of &&"),
        ("end_ms / 1000 > 7", "Write // instead of /"),
        ("service == 'voice'", "Write \" instead of '"),
        ('servise == "voice" and end_ms >= 1', "Write service instead of servise"),
        ("latency > 150 ms", "Use one of duration, mos, loss, jitter, delay"),
        ("packet loss > 2%", "Use one of duration, mos, loss, jitter, delay"),
        ("mos < 3,5", "Use a decimal point"),
        ("(mos < 3.6 or loss > 1%", "Add the missing parenthesis"),
        ("answer_ms > 0 AND sip_code != 200", "Write and instead of AND"),
        ('service == "a = b"', 'For the syntax and fields, see docs/spec/rules.md, "Written rules"'),
    ],
)
def test_rule_error_suggests_a_correction(ctl: Any, rule: str, advice: str) -> None:
    done = ctl("rule", "check", rule)
    assert (done.status, done.out) == (1, "")
    assert "  where: RULE\n" in done.err
    assert f"  hint: {advice}" in done.err


@pytest.mark.parametrize(
    ("rule", "is_noted"),
    [
        ("end_ms - answer_ms > 14_400_000", True),
        ("answer_ms > 0 and end_ms - answer_ms > 14_400_000", False),
        ("not answer_ms == 0 and end_ms - answer_ms > 14_400_000", False),
        ("end_ms - setup_ms > 14_400_000", False),
    ],
)
def test_check_warns_if_a_rule_overlooks_unanswered_calls(ctl: Any, rule: str, is_noted: bool) -> None:
    """They would seem to have lasted since 1970."""
    done = ctl("rule", "check", rule)
    assert done.status == 0
    assert ("answer_ms is 0 for unanswered calls" in done.err) == is_noted


@pytest.mark.parametrize(
    ("rule", "sentence"),
    [
        ("mos < 3.1", "A call without quality figures is never refused, because the rule uses mos without has(mos)."),
        ("not has(mos) or mos < 3.1", "A call without quality figures is always refused."),
        ("has(mos) and mos < 3.1", "A call without quality figures is never refused."),
        ("answered and not has(pue)", "A call without energy figures is refused if it was answered."),
        ("not has(mos) or loss > 2%", "is never refused, because the rule uses loss without has(loss)."),
        ("pue > 1.5", "The second record of a transit call has no energy figures"),
        ("duration > 4h", "A refused call is not recorded, so it cannot be billed"),
    ],
)
def test_check_states_the_consequences_of_a_rule(ctl: Any, rule: str, sentence: str) -> None:
    assert sentence in ctl("rule", "check", rule, "--refuse").out
