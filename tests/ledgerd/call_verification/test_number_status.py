"""The list of a carrier's numbers, as people write and export it."""

import pytest

from ledger.errors import ConfigError
from ledgerd.call_verification.number_status import NumberStatus, read_statuses

EXCLUSIVE, ELSEWHERE = NumberStatus(is_exclusive=True), NumberStatus(is_exclusive=False)


def test_longest_matching_prefix_wins():
    find = read_statuses(
        ["number,status,member", "+44 20,exclusive,", "+442079460101,ported,beta", "", "442079460102,Roaming,"],
        where="numbers.csv",
    )
    assert find("442079460100") == EXCLUSIVE
    assert find("442079460101") == NumberStatus(False, frozenset({"beta"}))
    assert find("442079460102") == ELSEWHERE
    assert find("441632960001") is None


def test_a_number_may_be_shared_with_several():
    lines = ["\ufeffMember;Number;Status", "beta;+448081570100;shared", "gamma;+448081570100;shared"]
    assert read_statuses(lines, where="x")("448081570100") == NumberStatus(False, frozenset({"beta", "gamma"}))
    # Whatever else is said of it: no call from a number that is also elsewhere is denied.
    lines = ["number,status", "+4420,exclusive", "+4420,shared"]
    assert read_statuses(lines, where="x")("442079460101") == ELSEWHERE


@pytest.mark.parametrize(
    ("lines", "place", "reason"),
    [
        (["+442079460101,exclusive"], "numbers.csv", "header row"),
        (["number,status", "02079460101,exclusive"], "numbers.csv: line 2", "country code"),
        (["number,status", "", "4.42079E+11,exclusive"], "numbers.csv: line 3", "invalid telephone number"),
        (["number,status", "+4420,exclusiv"], "numbers.csv: line 2", "invalid status"),
        (["number,status,member", "+4420,ported,Beta Telecom"], "numbers.csv: line 2", "invalid member"),
        (["number,status,member", "+4420,exclusive,beta"], "numbers.csv: line 2", "invalid member"),
        (["number,status", "+4420,ported,beta"], "numbers.csv: line 2", "too many fields"),
        ([], "numbers.csv", "header row"),
    ],
)
def test_unreadable_entry_is_refused_with_its_line(lines, place, reason):
    with pytest.raises(ConfigError) as raised:
        read_statuses(lines, where="numbers.csv")
    assert raised.value.where == place
    assert reason in raised.value.sentence()
    assert "7946" not in raised.value.sentence()
