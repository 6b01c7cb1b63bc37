"""Samples and helpers that several test files share."""

from ledgerd.carrier.settlement.disputes.disputes import Dispute

OPENED = Dispute(
    *("ab" * 32, "bravo", "alfa", "duration", "2026-12-01", "2026-12-31", "EUR", "waiting"),
    *([], None, "", "1.00", "1.00", None, 1, []),
)
