"""Samples and helpers that several test files share."""

from ledger.number_entries import NumberRangeEntry
from ledger.state.state import EMPTY_STATE
from ledgerd.call_verification.numbering import Numbering

NUMBERS = Numbering(
    EMPTY_STATE.changed(
        {
            ("range", prefix): NumberRangeEntry(name, 1, None)
            for prefix, name in (("44", "alfa"), ("49", "bravo"), ("33", "charlie"))
        }
    )
)
ANNA, PORTED, GONE, SHARED, ABROAD = (f"+44207946010{digit}" for digit in range(1, 6))
BEN, CLEO, STRANGER = "+493023125101", "+33199000101", "+12025550123"
