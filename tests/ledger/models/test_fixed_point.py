"""Integer logarithms and powers match the floating-point ones, including at the limits of their ranges."""

import math

from hypothesis import given
from hypothesis import strategies as st

from ledger.models.fixed_point import ONE, exp2, log2, to_fixed_point


@given(numerator=st.integers(1, 2**120), denominator=st.integers(1, 2**120))
def test_logarithm_of_any_quotient(numerator, denominator):
    expected = math.log2(numerator) - math.log2(denominator)
    assert abs(log2(numerator, denominator) / ONE - expected) < 1e-9


@given(exponent=st.integers(-40 * ONE, 20 * ONE))
def test_power_of_any_exponent(exponent):
    expected = 2 ** (exponent / ONE)
    assert abs(exp2(exponent) / ONE - expected) < 1e-9 * max(1, expected)


def test_whole_powers_are_exact():
    assert [exp2(power * ONE) for power in (-33, -32, -1, 0, 3)] == [0, 1, ONE // 2, ONE, 8 * ONE]
    assert [log2(number) for number in (1, ONE // 2, ONE, 8 * ONE)] == [-32 * ONE, -ONE, 0, 3 * ONE]
    assert [log2(3, 3), log2(1, 4), log2(4, 1), log2(7, 8) < 0] == [0, -2 * ONE, 2 * ONE, True]


def test_decimal_numbers_are_rounded_half_up():
    assert [to_fixed_point(text) for text in ("1.5", "0.25", "0.0000000001")] == [3 * ONE // 2, ONE // 4, 0]
    assert to_fixed_point("0.00000000011641532182693481445312") == 0  # just under half of 2^-32
    assert to_fixed_point("0.00000000011641532182693481445313") == 1
