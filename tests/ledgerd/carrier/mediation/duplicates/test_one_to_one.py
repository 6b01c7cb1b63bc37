"""Rows are paired with calls one to one, and as many as possible."""

from itertools import product

from hypothesis import given
from hypothesis import strategies as st

from ledgerd.carrier.mediation.duplicates.one_to_one import match_one_to_one

CANDIDATES = st.dictionaries(st.integers(0, 4), st.dictionaries(st.sampled_from("abcd"), st.tuples(st.integers(0, 3))))


@given(CANDIDATES)
def test_no_other_pairing_matches_more_rows(candidates):
    matched = match_one_to_one(candidates)
    assert all(call in candidates[row] for row, call in matched.items())
    choices = product(*([None, *calls] for calls in candidates.values()))
    assert len(set(matched.values())) == len(matched) == max(len(set(chosen) - {None}) for chosen in choices)


def test_the_closest_row_gets_the_call():
    assert match_one_to_one({0: {"a": (2,)}, 1: {"a": (1,)}}) == {1: "a"}
