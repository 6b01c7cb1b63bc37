"""Who asks about one number after the other is stopped; who calls these numbers is not."""

from ledgerd.call_verification.lookup_limits import BURST_MAX, LOOKUPS_PER_S, LookupLimits


def test_member_that_enumerates_numbers_is_rate_limited() -> None:
    limits = LookupLimits()
    hour_s = 3_600
    allowed = sum(limits.count_lookup("bravo", str(number), now_ms=100 * number) for number in range(10 * hour_s))
    assert allowed <= BURST_MAX + LOOKUPS_PER_S * hour_s
    assert limits.refused == 10 * hour_s - allowed
    assert limits.count_lookup("charlie", "1", now_ms=1_000 * hour_s)


def test_lookup_followed_by_a_call_is_refunded_once() -> None:
    limits = LookupLimits()
    for number in range(3 * BURST_MAX):
        assert limits.count_lookup("bravo", str(number), now_ms=0)
        # Of two calls, the question was only one.
        limits.refund("bravo", str(number))
        limits.refund("bravo", str(number))
        limits.refund("charlie", str(number))
    asked = [limits.count_lookup("bravo", str(number), now_ms=0) for number in range(BURST_MAX + 1)]
    assert asked == [True] * BURST_MAX + [False]
