"""A few customers, two weeks of their calls, and somebody else's."""

from collections.abc import Iterator

import pytest

from ledger.errors import EncodingError
from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.call_verification.fraud.baseline import DecayingSum, surprise, surprise_of_share
from ledgerd.call_verification.fraud.baseline_file import decode_baselines, encode_baselines
from ledgerd.call_verification.fraud.countries import country_code_of, number_block_of, region_country_code
from ledgerd.call_verification.fraud.detector_types import FraudFinding
from ledgerd.call_verification.fraud.fraud_detector import FraudDetector

BEGIN_MS = 1_796_601_600_000
"""A Monday."""
OFFICE = "442079460000"
FAR = "2526100"


class Customers:
    """Tells a watch of calls, one after the other."""

    def __init__(self) -> None:
        self.watch = FraudDetector("44", began_ms=BEGIN_MS)
        self.count = 0

    def call(
        self, at_ms: int, callee: str, talk_s: int, caller: str = OFFICE, ring_s: int = 9, end: bool = True
    ) -> list[FraudFinding]:
        self.count += 1
        name = self.count.to_bytes(4, "big")
        self.watch.on_call_started(name, caller, callee, at_ms, f"call-{self.count}")
        found = self.watch.on_call_answered(name, at_ms + ring_s * 1000) if talk_s else []
        return found + (self.watch.on_call_ended(name, at_ms + (ring_s + talk_s) * 1000) if end else [])

    def live(self, days: int) -> list[FraudFinding]:
        """Let an office call at home and in Germany, of which every other call is answered."""
        found = []
        for day in range(days):
            for place in range(60):
                at_ms = BEGIN_MS + day * DAY_MS + 8 * HOUR_MS + place * 10 * MINUTE_MS
                callee = f"49309018{place:03}" if place % 3 == 0 else f"44161496{place:04}"
                found += self.call(at_ms, callee, 120 * (place % 2))
        return found


@pytest.fixture
def customers() -> Customers:
    customers = Customers()
    assert customers.live(14) == []
    return customers


NIGHT_MS = BEGIN_MS + 14 * DAY_MS + 2 * HOUR_MS


def kinds(found: list[FraudFinding]) -> list[tuple[str, str, str]]:
    return [(one.kind, one.caller, one.callees) for one in found]


def test_concurrent_calls_to_premium_numbers_raise_an_alarm(customers):
    found = []
    for place in range(12):
        found += customers.call(NIGHT_MS + place * MINUTE_MS, f"{FAR}12{place:03}", 600, end=False)
    assert kinds(found) == [("dear-numbers", OFFICE, FAR + "12")]
    assert found[0].seen == 4
    assert found[0].usual < 1
    assert found[0].calls == tuple(f"call-{customers.count - 12 + place}" for place in range(1, 5))


def test_short_redials_of_one_foreign_number_raise_no_alarm(customers):
    assert [customers.call(NIGHT_MS + place * 2 * MINUTE_MS, FAR + "12345", 30) for place in range(12)] == [[]] * 12


def test_calls_spread_over_many_foreign_blocks_raise_no_alarm(customers):
    found = []
    for place in range(40):
        found += customers.call(NIGHT_MS + place * MINUTE_MS, f"252{place * 7919:08}", 90 * (place % 2))
    assert found == []


def test_hours_of_consecutive_long_calls_raise_an_alarm(customers):
    found = []
    for place in range(20):
        found += customers.call(NIGHT_MS + place * 46 * MINUTE_MS, f"{FAR}12{place:03}", 45 * 60)
    assert kinds(found) == [("long-calls", OFFICE, FAR + "12")]


def test_many_short_callbacks_to_a_new_number_raise_an_alarm(customers):
    found = []
    for place in range(30):
        caller = f"4416149{place:05}"
        found += customers.call(NIGHT_MS + place * 5 * MINUTE_MS, FAR + "12001", 40, caller)
    assert kinds(found) == [("call-backs", "", FAR + "12")]
    # A conference has many callers too, who stay.
    assert not any(customers.call(NIGHT_MS + place, "46812345678", 3_000, f"4416150{place:05}") for place in range(30))


def test_many_short_or_unanswered_calls_raise_a_cold_calls_alarm(customers):
    found = []
    for place in range(300):
        at_ms, callee = NIGHT_MS + place * 6_000, f"44113{place * 31:07}"
        found += customers.call(at_ms, callee, 8 * (place % 4 == 0), "441614960001")
    assert kinds(found) == [("cold-calls", "441614960001", "")]


def test_withheld_numbers_are_not_counted_as_one_customer(customers):
    for place in range(300):
        at_ms = NIGHT_MS + place * 6_000
        assert customers.call(at_ms, f"44113{place * 31:07}", 8 * (place % 4 == 0), "") == []
        assert customers.call(at_ms, f"{FAR}12{place:03}", 600, "", end=False) == []


def test_country_that_answers_every_call_raises_one_false_answers_alarm(customers):
    found = []
    for place in range(60):
        found += customers.call(NIGHT_MS + place * 20 * MINUTE_MS, f"49309018{place:03}", 20, ring_s=1)
    assert ("false-answers", "", "49") in kinds(found)
    # What goes on for a day is told once.
    assert len(found) == 1


def test_no_alarm_is_raised_before_the_baseline_is_learned():
    customers = Customers()
    at_ms = BEGIN_MS + DAY_MS
    assert not any(customers.call(at_ms + place * 1000, f"{FAR}12{place:03}", 900, end=False) for place in range(50))


def test_baseline_survives_a_restart(customers):
    data = b"".join(encode_baselines(customers.watch.baselines()))
    customers.watch = FraudDetector("44", began_ms=NIGHT_MS)
    customers.watch.restore(decode_baselines(data, "44"))
    found = []
    for place in range(8):
        found += customers.call(NIGHT_MS + place * MINUTE_MS, f"{FAR}12{place:03}", 600, end=False)
    assert kinds(found) == [("dear-numbers", OFFICE, FAR + "12")]
    for damaged in (data[:-1], b"", b"\0\0\0\1\xc0", data[3:]):
        with pytest.raises(EncodingError):
            decode_baselines(damaged, "44")
    with pytest.raises(EncodingError, match="created by a different version or for a different country"):
        decode_baselines(data, "49")


def test_saved_baseline_contains_no_call_ids(customers):
    name, callee = b"call", f"{FAR}12000"
    customers.watch.on_call_started(name, OFFICE, callee, NIGHT_MS, "an-id@10.0.0.5")
    customers.watch.on_call_answered(name, NIGHT_MS + 1)
    customers.watch.on_call_ended(name, NIGHT_MS + 2)
    learned = customers.watch.baselines()
    assert any("an-id@10.0.0.5" in getattr(one, "latest", ()) for table in learned.tables for one in table.values())
    assert b"an-id" not in b"".join(encode_baselines(learned))


@pytest.mark.parametrize(
    ("digits", "country"),
    [("442079460000", "44"), ("12125550100", "1"), ("18765550100", "1876"), ("3512100", "351"), ("79161234567", "7")],
)
def test_country_code_distinguishes_caribbean_area_codes(digits, country):
    assert country_code_of(digits) == country


def test_blocks_and_country_codes():
    assert number_block_of("442079460123") == "442079460"
    assert [region_country_code(region) for region in ("GB", "US", "JM", "XX", "")] == ["44", "1", "1876", "", ""]


def test_surprise_grows_with_the_excess_over_the_expected_value():
    assert surprise(3, 5) == 0
    assert surprise(10, 1) < surprise(20, 1)
    # Exactly: the chance of 10 or more where 1 is expected is 1.1e-7, and the bound is above it.
    assert 5.9 < surprise(10, 1) < 6.96
    assert surprise_of_share(5, 10, 0.5) == 0
    assert surprise_of_share(20, 20, 0.5) == pytest.approx(6.02, abs=0.01)


def fading() -> Iterator[float]:
    fade = DecayingSum()
    for hour in range(3):
        yield fade.add(1, hour * HOUR_MS, HOUR_MS)


def test_counts_decay():
    assert list(fading()) == pytest.approx([1, 1.368, 1.503], abs=0.001)
