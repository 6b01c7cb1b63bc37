"""What is refused before it is signed, since no block would take it."""

import pytest

from ledger.codec import encode
from ledger.rules.ruleset import RuleSet, default_rule_set_pin
from ledger.state.daily_record_digests import drop_old_days, earliest_setup_minute
from ledger.state.state import genesis_state
from ledger.state_entries import ProtocolEntry
from ledger.util.time_units import DAY_MS
from ledgerd.records.record_checks import (
    WINDOW_MARGIN_MS,
    TooLate,
    are_encoded_records_valid,
    are_valid,
    check_valid,
)
from tests.ledger.ledger_samples import GENESIS, NOW_MS, PARAMETERS, NoRules, make_record

OLDEST_MS = NOW_MS - PARAMETERS.record_window_ms + WINDOW_MARGIN_MS


class Rules(NoRules):
    """Finds nothing wrong, on a chain of version 2."""

    version = 2


@pytest.mark.parametrize(("lasted_ms", "is_good"), [(31 * DAY_MS - 60_000, True), (31 * DAY_MS - 59_999, False)])
def test_call_set_up_before_the_chains_retention_period_is_too_late(lasted_ms: int, is_good: bool) -> None:
    record = make_record(setup_ms=OLDEST_MS - lasted_ms, answer_ms=0, end_ms=OLDEST_MS)
    assert are_valid([record], rules=Rules(), parameters=PARAMETERS, now_ms=NOW_MS) == is_good
    if is_good:
        check_valid(record, rules=Rules(), parameters=PARAMETERS, now_ms=NOW_MS)
        # No block of the next minutes refuses it either.
        later = drop_old_days(
            genesis_state(GENESIS).changed({("protocol",): ProtocolEntry(2, 0, 0)}), 1, NOW_MS + WINDOW_MARGIN_MS
        )
        assert earliest_setup_minute(later) * 60_000 <= record.setup_ms
    else:
        with pytest.raises(TooLate) as caught:
            check_valid(record, rules=Rules(), parameters=PARAMETERS, now_ms=NOW_MS)
        assert caught.value.where == "record.setup_ms"
    # A chain of version 1 looks at the end alone.
    assert are_valid([record], rules=NoRules(), parameters=PARAMETERS, now_ms=NOW_MS)


def test_record_before_the_horizon_is_rejected_even_within_the_window() -> None:
    record = make_record(setup_ms=OLDEST_MS, answer_ms=0, end_ms=OLDEST_MS)
    check_valid(record, rules=Rules(), parameters=PARAMETERS, now_ms=NOW_MS, horizon_ms=OLDEST_MS)
    with pytest.raises(TooLate, match=r"retention period \(expected \d{4}-\d\d-\d\dT[\d:]+Z or later, found \d{4}-"):
        check_valid(record, rules=Rules(), parameters=PARAMETERS, now_ms=NOW_MS, horizon_ms=OLDEST_MS + 1)


@pytest.mark.parametrize("count", [1, 15, 16, 40])
def test_encoded_and_decoded_records_get_the_same_verdict(count: int) -> None:
    rules = RuleSet(default_rule_set_pin("lifecycle"), carbon_basis="lifecycle", version=2)
    good = make_record(setup_ms=OLDEST_MS, answer_ms=0, end_ms=OLDEST_MS + 1)
    for last in (
        good,
        make_record(setup_ms=OLDEST_MS - 9, answer_ms=0, end_ms=OLDEST_MS),
        make_record(setup_ms=OLDEST_MS - 9, answer_ms=0, end_ms=OLDEST_MS - 1),
        make_record(setup_ms=NOW_MS, answer_ms=0, end_ms=NOW_MS + DAY_MS),
        make_record(setup_ms=OLDEST_MS - 31 * DAY_MS, answer_ms=0, end_ms=OLDEST_MS),
        make_record(setup_ms=OLDEST_MS, answer_ms=OLDEST_MS - 1, end_ms=OLDEST_MS + 1),
    ):
        records = [*[good] * (count - 1), last]
        is_good = are_valid(records, rules=rules, parameters=PARAMETERS, now_ms=NOW_MS)
        encoded = list(map(encode, records))
        assert are_encoded_records_valid(encoded, rules=rules, parameters=PARAMETERS, now_ms=NOW_MS) == is_good
        assert is_good == (last is good or (last.end_ms == OLDEST_MS and last.setup_ms == OLDEST_MS - 9))
