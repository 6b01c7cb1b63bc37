"""Samples and helpers that several test files share."""

from ledgerd.carrier.billing.formats.balance import statement_lines, statement_payments
from ledgerd.carrier.billing.formats.statement import Charge, Credit, Statement, StatementPeriod
from ledgerd.carrier.billing.formats.sum_tree import SumNode
from ledgerd.carrier.billing.postings.lines import make_gap
from ledgerd.carrier.billing.postings.views import Signature, StatementReview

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
