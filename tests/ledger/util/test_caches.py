"""Size limits for caches."""

from collections import OrderedDict

from hypothesis import given
from hypothesis import strategies as st

from ledger.util.caches import drop_oldest


@given(st.lists(st.integers(), unique=True), st.integers(0, 10))
def test_only_the_newest_entries_are_kept(keys, keep):
    cache = OrderedDict.fromkeys(keys)
    drop_oldest(cache, keep)
    assert list(cache) == keys[max(0, len(keys) - keep) :]
