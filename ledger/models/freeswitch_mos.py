"""Computes MOS and R by the formula of FreeSWITCH, with integers.

``R = int(100 (received - flaws) / received)``, and MOS by the cubic of G.107. A flaw is a packet that was missing or
arrived at the wrong moment; consecutive flaws are counted again as a penalty. Delay and codec do not matter, so a call
over two satellites can have MOS 4.5.

FreeSWITCH divides in floating point: where the exact quotient is a whole percent, its R may be 1 lower.

Before the first packet, and as long as there is no flaw, FreeSWITCH shows MOS 4.50 and R 100. Without any packets this
is not a measurement (``is_measured``).
Source: FreeSWITCH 1.10, src/switch_rtp.c, ``do_mos``.
"""

from typing import Final

from ledger.models import emodel

MOS_MILLI_MAX: Final = emodel.MOS_MILLI_MAX
STEP_MILLI: Final = 10
"""FreeSWITCH writes MOS with two decimals."""


def is_measured(received: int) -> bool:
    """Return whether FreeSWITCH measured anything: it shows perfect values even if it received no packets."""
    return received > 0


def r_percent(received: int, flaws: int) -> int | None:
    """Return R, 0 to 100, truncated; None if no packets were received.

    received: packets, >= 0. flaws: >= 0. If there are more flaws than packets, FreeSWITCH sets its flaw counter back to
    0, so R is 100.
    """
    if not is_measured(received):
        return None
    return 100 * (received - flaws) // received if 0 <= flaws <= received else 100


def mos_milli_of(r: int) -> int:
    """Return MOS in thousandths, 1000 to 4500, for a whole R of 0 to 100.

    Below R 7, FreeSWITCH itself shows a MOS down to 0.98, and this returns 1000.
    """
    return emodel.mos_milli(1000 * r)


def rate(received: int, flaws: int) -> tuple[int, int] | None:
    """Return ``(r_milli, mos_milli)`` of a call as a record has them; None if no packets were received.

    Arguments: see ``r_percent``.
    """
    r = r_percent(received, flaws)
    return None if r is None else (1000 * r, mos_milli_of(r))
