"""Voice quality by the wideband and the fullband E-model, ITU-T G.107.1 and G.107.2, in integers.

Both have the formula of G.107 with a longer scale: R reaches 129 for wideband and 148 for fullband speech. MOS is that
of G.107 for R divided by 1.29 or 1.48, so values of different bands cannot be compared::

    R = R0 - Idd(one-way delay) - Ie,eff(codec, loss)

Loss enters as random loss (BurstR 1). A term for bursts is not confirmed for these scales, so a call whose losses came
in bursts is unratable here. So is every codec without a confirmed value on the band's own scale; a narrowband Ie does
not carry over. The installed table of codecs has no such values yet, so callers have to pass Ie and Bpl.

Two constants for fullband speech are taken from rtpengine mr13 (daemon/ssrc.c), not from Recommendation G.107.2 itself:
the greatest impairment by codec and loss, 132, and the factor 1.48 of the delay impairment.

Against the floating-point models R is within 0.004 and MOS within 0.0002 (``tests/ledger/models``).
"""

from typing import Final, NamedTuple

from ledger.models import emodel
from ledger.models.rounding import divide_half_up


class Scale(NamedTuple):
    """The constants in which the wideband or the fullband E-model differs from the narrowband E-model."""

    r0_milli: int
    """R without any impairment, the top of the scale."""
    ie_milli_max: int
    """The impairment at which nothing is heard any more."""
    idd_percent: int
    """Factor for the narrowband model's delay impairment, in percent."""
    r_percent: int
    """Divisor of R, in percent, before the narrowband model turns it into MOS."""


WIDEBAND: Final = Scale(r0_milli=129_000, ie_milli_max=95_000, idd_percent=100, r_percent=129)
"""G.107.1, 50 to 7000 Hz, as the rules of existing chains define it: the delay impairment is not scaled."""

WIDEBAND_2019: Final = WIDEBAND._replace(idd_percent=129)
"""G.107.1 (06/2019), for ratings that nodes do not recompute. See docs/reference/quality.md, "Methods"."""

FULLBAND: Final = Scale(r0_milli=148_000, ie_milli_max=132_000, idd_percent=148, r_percent=148)
"""G.107.2: 20 to 20,000 Hz."""


def idd_milli(scale: Scale, one_way_us: int) -> int:
    """Return the delay impairment Idd in thousandths of R.

    one_way_us: mouth-to-ear delay, 0 to ``emodel.ONE_WAY_US_MAX``; raises IndexError outside.
    """
    return divide_half_up(emodel.idd_milli(one_way_us) * scale.idd_percent, 100)


def ie_eff_milli(scale: Scale, ie_milli: int, bpl_milli: int, lost: int, expected: int) -> int:
    """Return the effective equipment impairment Ie,eff under random loss, in thousandths of R.

    ie_milli, bpl_milli: of the codec, on this band's scale; Ie at most ``scale.ie_milli_max``. lost, expected: packets,
    0 <= lost <= expected and expected > 0.
    """
    if not lost:
        return ie_milli
    return ie_milli + divide_half_up(
        (scale.ie_milli_max - ie_milli) * 100_000 * lost, 100_000 * lost + bpl_milli * expected
    )


def r_milli_unclamped(scale: Scale, ie_milli: int, bpl_milli: int, lost: int, expected: int, one_way_us: int) -> int:
    """Return R in thousandths as the formula gives it; below 0 on a very bad network."""
    return scale.r0_milli - idd_milli(scale, one_way_us) - ie_eff_milli(scale, ie_milli, bpl_milli, lost, expected)


def mos_micro(scale: Scale, r_milli: int) -> int:
    """Return MOS in millionths for an R of this scale in thousandths, which may be any integer."""
    if r_milli <= 0:
        return emodel.MOS_MICRO_MIN
    return emodel.mos_micro(divide_half_up(100 * r_milli, scale.r_percent))


def mos_milli(scale: Scale, r_milli: int) -> int:
    """Return MOS in thousandths, 1000 to 4500, for an R of this scale in thousandths. Records have MOS in this unit."""
    return (mos_micro(scale, r_milli) + 500) // 1000


def r_milli_of(scale: Scale, mos: int) -> int:
    """Return an R of this scale, in thousandths, that gives at least a MOS, in millionths.

    It is the least narrowband R, scaled and rounded. It need not be the least on this scale: ``mos_micro`` rounds on
    the way back, so one thousandth less may give the same MOS.

    Raises FieldError for a MOS outside 1 to 4.5; see ``emodel.r_milli_of``.
    """
    return divide_half_up(emodel.r_milli_of(mos) * scale.r_percent, 100)


def rate(
    scale: Scale, ie_milli: int, bpl_milli: int, lost: int, expected: int, loss_events: int, one_way_us: int
) -> tuple[int, int] | None:
    """Return ``(r_milli, mos_milli)`` of a call by this band's model, or None if it cannot be rated.

    Arguments and reasons for None are those of ``emodel.rate``; losses in bursts (a burst ratio above 1) cannot be
    rated either. R is limited to 0 to ``scale.r0_milli``.
    """
    if not emodel.are_ratable(lost, expected, loss_events, one_way_us):
        return None
    if emodel.burst_ratio_milli(lost, expected, loss_events) > emodel.RANDOM_MILLI:
        return None
    r_milli = r_milli_unclamped(scale, ie_milli, bpl_milli, lost, expected, one_way_us=one_way_us)
    return max(0, r_milli), mos_milli(scale, r_milli)
