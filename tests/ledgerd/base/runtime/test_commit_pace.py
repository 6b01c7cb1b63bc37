"""Steady traffic is committed in groups, and occasional traffic at once."""

import pytest

from ledgerd.base.runtime.commit_pace import CommitPace


@pytest.mark.parametrize(("calls", "later_s"), [(1_000, [115, 120]), (25, [120, 130])], ids=["busy", "trickle"])
def test_steady_commits_are_spaced_after_the_first_few(calls: int, later_s: list[int]) -> None:
    pace, times_s = CommitPace(), [100.0]
    for _ in range(7):
        pace.note_commit(times_s[-1], calls)
        times_s.append(times_s[-1] + pace.delay_s(times_s[-1]))
    assert times_s == [100, 100, 100, 100, 105, 110, *later_s]
    pace.note_commit(200, calls)
    assert pace.delay_s(200) == 0


def test_hurried_commits_do_not_lengthen_the_delay() -> None:
    pace = CommitPace()
    for _ in range(100):
        pace.note_commit(100, 1)
    assert (pace.delay_s(100), pace.delay_s(105)) == (5, 0)
