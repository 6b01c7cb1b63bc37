"""Logarithms and powers of two, computed with integers so that every machine gets the same result.

Numbers are fixed-point: whole multiples of 2^-32 (``ONE``). Every step below is exact integer arithmetic that rounds
down, so two programs that take the same steps get the same bits. Against real numbers both functions are within a few
units of 2^-32.
"""

from fractions import Fraction
from math import isqrt
from typing import Final

FRACTION_BITS: Final = 32
ONE: Final = 1 << FRACTION_BITS

_WORKING_BITS: Final = 62
"""Bits behind the point in intermediate results."""
_WORKING_TWO: Final = 2 << _WORKING_BITS
_BITS: Final = tuple(ONE >> place for place in range(1, FRACTION_BITS + 1))
"""1/2, 1/4, 1/8 ..., the bits of a fraction."""


def _roots() -> tuple[int, ...]:
    """Return 2^(1/2), 2^(1/4), 2^(1/8) ..., one for each bit of a fraction, with ``_WORKING_BITS`` fractional bits."""
    roots = [isqrt(2 << (2 * _WORKING_BITS))]
    while len(roots) < FRACTION_BITS:
        roots.append(isqrt(roots[-1] << _WORKING_BITS))
    return tuple(roots)


_ROOTS: Final = _roots()


def to_fixed_point(text: str) -> int:
    """Convert a decimal number to fixed point, in units of 2^-32, rounded half up."""
    return int((Fraction(text) * 2 * ONE + 1) // 2)


def log2(numerator: int, denominator: int = ONE) -> int:
    """Return the binary logarithm of ``numerator / denominator``, in units of 2^-32; both are > 0.

    Without ``denominator``, the numerator is a fixed-point number, in units of 2^-32 as well.
    """
    whole = numerator.bit_length() - denominator.bit_length()
    if numerator << max(-whole, 0) < denominator << max(whole, 0):
        whole -= 1
    rest = (numerator << (_WORKING_BITS + max(-whole, 0))) // (denominator << max(whole, 0))
    result = whole << FRACTION_BITS
    for bit in _BITS:
        # The logarithm's next bit tells whether the square of what is left reaches 2.
        rest = (rest * rest) >> _WORKING_BITS
        if rest >= _WORKING_TWO:
            rest >>= 1
            result += bit
    return result


def exp2(exponent: int) -> int:
    """Return 2 to the power of ``exponent``; both in units of 2^-32."""
    whole = exponent >> FRACTION_BITS
    fraction = exponent & ONE - 1
    power = 1 << _WORKING_BITS
    for bit, root in zip(_BITS, _ROOTS, strict=True):
        if fraction & bit:
            power = (power * root) >> _WORKING_BITS
    return (
        (power << whole) >> (_WORKING_BITS - FRACTION_BITS)
        if whole >= 0
        else power >> (_WORKING_BITS - FRACTION_BITS - whole)
    )
