"""A meter reading is allocated completely, and in proportion."""

from hypothesis import given
from hypothesis import strategies as st

from ledgerd.governance.levels.energy_report import allocate


@given(st.integers(0, 10**12), st.dictionaries(st.text(max_size=2), st.integers(0, 10**9), max_size=8))
def test_shares_add_up_and_are_within_a_unit_of_their_proportion(total, weights):
    shares, whole = allocate(total, weights), sum(weights.values())
    assert sum(shares.values()) == (total if whole else 0)
    assert all(abs(share * whole - total * weights[name]) < whole for name, share in shares.items())
