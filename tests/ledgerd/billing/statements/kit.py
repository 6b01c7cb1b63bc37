"""Samples and helpers that several test files share."""

from __future__ import annotations

from ledgerd.billing.accounts.lines import make_gap
from ledgerd.billing.accounts.views import Signature, StatementReview
from ledgerd.billing.formats.balance import statement_lines, statement_payments
from ledgerd.billing.formats.statement import Charge, Credit, Statement, StatementPeriod
from ledgerd.billing.formats.sum_tree import SumNode

TOTALS = (SumNode(bytes(32), 96, 13_237, 43_649), SumNode(bytes(32), 104, 19_287, 66_351))
STATEMENT = Statement(
    1,
    bytes(32),
    StatementPeriod(bytes(32), ["alfa", "bravo"], 1, 1, 20_808, 20_838, "EUR"),
    [Charge(total, bytes(32)) for total in TOTALS],
    [Credit(b"\xdc" * 32, 0, 5_049)],
)
REVIEW = StatementReview(
    *("bravo", "2026-12", "2026-12-01", "2026-12-31", "UTC", "agreed", "alfa", "ab" * 32),
    *(statement_lines(STATEMENT, None), statement_payments(STATEMENT, None), [], [], []),
    *([make_gap("unpriced", 3, 6_000)], [], [Signature("alfa", "agree", "billing", 1_798_761_600_000, ["0.10 EUR"])]),
)
