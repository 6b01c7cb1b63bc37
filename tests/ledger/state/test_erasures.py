"""A member's erasure reports make it accountable, but reveal nothing that identifies a person."""

from datetime import UTC, datetime

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.codec import decode, encode
from ledger.errors import FieldError, InvalidTransaction, UnusableTransaction
from ledger.genesis import Role
from ledger.state.erasures import REQUEST, ErasureNote, ErasureNotes, check_erasures, make_erasure_note, round_records
from ledger.state.protocol_versions import (
    TransactionContext,
    apply_non_record_payload,
    is_in_use,
    read_payload,
    role_of,
)
from ledger.state.state import genesis_state
from ledger.transaction import Kind
from ledger.util.time_units import DAY_MS
from tests.ledger.ledger_samples import CHAIN_ID, GENESIS

NOON_MS = int(datetime(2026, 11, 21, 12, tzinfo=UTC).timestamp() * 1000)
ASKED = make_erasure_note(REQUEST, ("2025-03", "2026-11"), 1, NOON_MS)
KEPT = make_erasure_note("18 months", ("2025-04", "2025-04"), 812_345, NOON_MS)

RULES = st.sampled_from([REQUEST, "bill", "1 month", "18 months", "400 days, bill"])
MONTHS = st.dates().map(lambda day: f"{day.year:04}-{day.month:02}")


def test_erasure_request_note_hides_exact_months_count_and_time() -> None:
    assert ErasureNote(REQUEST, "2025-01", "2026-12", 100, NOON_MS - DAY_MS // 2) == ASKED
    assert make_erasure_note(REQUEST, ("2025-12", "2026-01"), 99, NOON_MS + 1) == ASKED


@pytest.mark.parametrize(
    ("records", "by_request", "by_retention"),
    [(0, 100, 100), (100, 100, 100), (101, 1_000, 110), (995, 1_000, 1_000), (812_345, 1_000_000, 820_000)],
)
def test_erased_record_counts_are_rounded_up(records: int, by_request: int, by_retention: int) -> None:
    assert (round_records(REQUEST, records), round_records("bill", records)) == (by_request, by_retention)


@given(RULES, MONTHS, MONTHS, st.integers(0, 10**12), st.integers(0, 4_102_444_800_000))
def test_what_is_made_is_valid_and_never_too_little(
    rule: str, one: str, other: str, records: int, time_ms: int
) -> None:
    made = make_erasure_note(rule, (min(one, other), max(one, other)), records, time_ms)
    payload = ErasureNotes([made])
    assert read_payload(Kind.ERASURE, [encode(payload)], CHAIN_ID, version=2) == payload
    assert made.records >= records
    assert (made.first_month <= one, one <= made.last_month) == (True, True)


@pytest.mark.parametrize("rule", ["", "forever", "+44 20 7183 8750", "0 days", "123456 days", "bill\n", "bill, 1 day"])
def test_invalid_retention_rule_is_rejected(rule: str) -> None:
    with pytest.raises(FieldError) as caught:
        decode(encode(ErasureNotes([msgspec.structs.replace(KEPT, rule=rule)])), ErasureNotes)
    assert caught.value.where == "erased[0].rule"


def test_unrounded_value_is_refused_with_the_expected_one() -> None:
    with pytest.raises(FieldError) as caught:
        check_erasures(ErasureNotes([ASKED, msgspec.structs.replace(KEPT, records=812_345)]))
    assert (caught.value.where, caught.value.expected) == ("erased[1].records", "820000")


def test_erasure_needs_version_2_the_submit_role_and_one_item() -> None:
    assert [is_in_use(Kind.ERASURE, version) for version in (1, 2, 3)] == [False, True, True]
    assert role_of(Kind.ERASURE) == Role.SUBMIT
    with pytest.raises(InvalidTransaction, match="one item"):
        read_payload(Kind.ERASURE, [encode(ErasureNotes([KEPT]))] * 2, CHAIN_ID, version=2)


def test_erasure_note_changes_no_state_and_cannot_be_in_the_future() -> None:
    state = genesis_state(msgspec.structs.replace(GENESIS, version=2))
    place = TransactionContext("alba", bytes(32), 7, KEPT.day_ms, CHAIN_ID)
    assert apply_non_record_payload(state, Kind.ERASURE, ErasureNotes([KEPT]), place) is state
    with pytest.raises(UnusableTransaction, match="is in the future") as caught:
        apply_non_record_payload(state, Kind.ERASURE, ErasureNotes([KEPT]), place._replace(time_ms=KEPT.day_ms - 1))
    assert caught.value.where == "erased[0].day_ms"
