"""Both partners read the same call from a partner reference. A third member learns nothing from it."""

from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ledger.crypto import PrivateKey
from ledger.partner_references import (
    NO_CALL,
    NO_CALLER_NUMBER,
    NO_NUMBER,
    UNKNOWN_ORIGIN,
    ReferencedCall,
    ReferenceTokens,
    caller_prefix,
    compute_reference_tokens,
    day_key,
    first_secret,
    later_secret,
    make_references,
    read_references,
)
from tests.ledger.ledger_samples import CHAIN_ID, NOW_MS

ALBA, BORA, CIMA = (PrivateKey.from_seed(name.encode()) for name in ("alba", "bora", "cima"))
PAIR = ("alba", "bora")
SECRET = first_secret(ALBA.exchange(BORA.public_key), CHAIN_ID, PAIR, 1)
KEY = day_key(SECRET)

CALLS = st.lists(
    st.builds(
        ReferencedCall,
        st.integers(0, 4_102_444_800_000),
        st.text(max_size=20),
        st.sampled_from(["", "+442071838750"]),
        st.sampled_from(["", "0123456789abcdef" * 2]),
        st.sampled_from([UNKNOWN_ORIGIN, NO_CALLER_NUMBER, 4420, 9999]),
    ),
    min_size=1,
    max_size=5,
)


def records_of(calls: list[ReferencedCall], side: int) -> list[tuple[bytes, int]]:
    """Return what one side's records of these calls are known by."""
    return [(bytes([side]) * 14 + number.to_bytes(2), call.setup_ms) for number, call in enumerate(calls)]


def test_shared_secret_is_symmetric_and_unique_to_its_inputs() -> None:
    assert first_secret(BORA.exchange(ALBA.public_key), CHAIN_ID, PAIR, 1) == SECRET
    others = {
        first_secret(CIMA.exchange(ALBA.public_key), CHAIN_ID, PAIR, 1),
        first_secret(ALBA.exchange(BORA.public_key), CHAIN_ID, PAIR, 2),
        first_secret(ALBA.exchange(BORA.public_key), bytes(32), PAIR, 1),
    }
    assert len(others | {SECRET}) == 4


def test_daily_secrets_form_a_chain_and_give_distinct_keys() -> None:
    assert later_secret(later_secret(SECRET, 3), 4) == later_secret(SECRET, 7)
    assert len({day_key(later_secret(SECRET, day)) for day in range(50)} | {SECRET}) == 51


@given(CALLS)
def test_what_a_link_says_the_other_reads(calls: list[ReferencedCall]) -> None:
    tokens, records = compute_reference_tokens(KEY, calls), records_of(calls, 1)
    made = make_references(KEY, records, tokens)
    assert {len(link) for link in made} == {40}
    assert read_references(KEY, records, made) == tokens
    assert read_references(day_key(later_secret(SECRET, 1)), records, made) == [None] * len(calls)
    for call, said in zip(calls, tokens, strict=True):
        unknown = said.call == NO_CALL, said.announced == NO_CALL, said.number == NO_NUMBER
        assert unknown == (not call.call_id, not call.announcement, not call.called)


def test_third_party_cannot_correlate_or_read_references() -> None:
    """References to identical calls are all distinct and look random, and a third member's link key reads none."""
    calls = [ReferencedCall(NOW_MS, "one-call@10.0.0.5", "+442071838750")] * 2_000
    seen = [
        link
        for side in (1, 2)
        for link in make_references(KEY, records_of(calls, side), compute_reference_tokens(KEY, calls))
    ]
    # No part of any two is equal: tags, and what stands for one Call-ID and one number.
    for part in (slice(0, 8), slice(8, 16), slice(16, 24), slice(24, 40)):
        assert len({link[part] for link in seen}) == len(seen)
    # Each of the 320 bits is set in half of them; 4,000 throws of a coin leave this range once in 10^9.
    ones = Counter(bit for link in seen for bit in range(320) if link[bit // 8] >> bit % 8 & 1)
    assert all(abs(ones[bit] - 2_000) < 200 for bit in range(320))
    own = day_key(first_secret(CIMA.exchange(ALBA.public_key), CHAIN_ID, ("alba", "cima"), 1))
    assert read_references(own, records_of(calls, 1), seen[:2_000]) == [None] * 2_000


@settings(max_examples=20)
@given(st.integers(0, 59_999), st.integers(0, 59_999))
def test_a_number_is_found_by_its_minute(first_ms: int, second_ms: int) -> None:
    minute = NOW_MS // 60_000 * 60_000
    one, other = compute_reference_tokens(
        KEY, [ReferencedCall(minute + ms, "", "+442071838750") for ms in (first_ms, second_ms)]
    )
    assert one == other == (NO_CALL, NO_CALL, one.number, UNKNOWN_ORIGIN)
    (next_one,) = compute_reference_tokens(KEY, [ReferencedCall(minute + 60_000 + first_ms, "", "+442071838750")])
    assert next_one != one


@pytest.mark.parametrize(
    ("number", "origin"),
    [
        ("+442071838750", 4420),
        ("+12125550142", 1212),
        ("02071838750", UNKNOWN_ORIGIN),
        ("anonymous", NO_CALLER_NUMBER),
        ("", NO_CALLER_NUMBER),
        ("100", NO_CALLER_NUMBER),
        ("+0442071838750", NO_CALLER_NUMBER),
        ("+4420718387501234", NO_CALLER_NUMBER),
    ],
)
def test_caller_prefix_is_extracted_only_from_international_numbers(number: str, origin: int) -> None:
    assert caller_prefix(number) == origin


def test_call_matching_ignores_the_caller_origin() -> None:
    """References match whatever their origins, because the partner's release may not record an origin."""
    plain = ReferencedCall(NOW_MS, "", "+442071838750")
    before, here, there = compute_reference_tokens(
        KEY, [plain, plain._replace(origin=4420), plain._replace(origin=3312)]
    )
    (other,) = compute_reference_tokens(KEY, [plain._replace(called="+442071838751", origin=4420)])
    assert before.is_same_call(here)
    assert here.is_same_call(there)
    assert not here.is_same_call(other)
    assert not ReferenceTokens(NO_CALL, NO_CALL, NO_NUMBER, 4420).is_same_call(
        ReferenceTokens(NO_CALL, NO_CALL, NO_NUMBER, 4420)
    )
