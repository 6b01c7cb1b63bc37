"""A member's first trunk warns if the links would take it over its daily allowance."""

import pytest

from ledger.state_entries import AllowanceEntry, DailyUsageEntry
from ledger.util.time_units import DAY_MS
from ledgerd.node.api.pairs.trunk_endpoints import _allowance_advice
from tests.ledger.state.test_allowance import DAY, STATE


@pytest.mark.parametrize(("used_mb", "warned_percent"), [(0, None), (3, None), (4, 100), (8, 200)])
def test_warning_follows_the_pace_of_the_day(used_mb, warned_percent):
    usage = DailyUsageEntry(DAY, used_mb * 10**6, 0)
    state = STATE.changed({("allowance", ""): AllowanceEntry(10), ("usage", "alba"): usage})
    noon_ms = DAY * DAY_MS + DAY_MS // 2
    texts = [advice.text for advice in _allowance_advice(state, "alba", noon_ms)]
    assert [f"{warned_percent} % of your daily allowance" in text for text in texts] == [True] * bool(warned_percent)
