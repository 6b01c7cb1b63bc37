"""Misdialled numbers in international traffic suggest no tech prefix, to an import or on the Trunks page."""

import random

import pytest

from ledgerd.cdr.trunks.detection import DialPlan, detect_plans
from ledgerd.file_checks.calls.numbering import NumberEvidence
from ledgerd.file_checks.verdict.choices import Choices

VALID = {"33612": 11, "1212555": 11, "44207": 12, "9198": 12, "90532": 12, "2010": 12, "92300": 12}
MISDIALLED = {"23480": 12, "937": 12, "55119": 12, "2126": 13, "4477": 10}


def draw(dice, lengths, count):
    starts = dice.choices(list(lengths), k=count)
    return [start + "".join(dice.choices("123456789", k=lengths[start] - len(start))) for start in starts]


def traffic(seed, exit_code=""):
    dice = random.Random(seed)
    misdialled = dict(dice.sample(sorted(MISDIALLED.items()), 2))
    return [exit_code + number for number in (*draw(dice, VALID, 60), *draw(dice, misdialled, 25))]


def read_file(called):
    evidence = NumberEvidence("cdr.csv", called=called, callers=["49302283688"], other=list, expected=list)
    return evidence.choose(Choices())


@pytest.mark.parametrize("exit_code", ["", "00"])
@pytest.mark.parametrize("seed", range(6))
def test_misdialled_numbers_give_no_prefix(seed, exit_code):
    numbers = traffic(seed, exit_code)
    assert list(detect_plans(dict.fromkeys(numbers, ""), ["DE"])) == [DialPlan("", exit_code or "international")]
    numbering = read_file(numbers)
    assert numbering.plan.prefixes == ()
    assert [guess for guess in numbering.guesses if guess.subject == "tech prefix"] == []


@pytest.mark.parametrize("prefix", ["9901", "101", "88123"])
def test_a_real_prefix_beside_them_is_found(prefix):
    numbers = traffic(0) + [prefix + number for number in draw(random.Random(1), VALID, 20)]
    assert {plan.tech_prefix for plan in detect_plans(dict.fromkeys(numbers, ""), ["DE"])} == {"", prefix}
    assert read_file(numbers).plan.prefixes == (prefix,)
