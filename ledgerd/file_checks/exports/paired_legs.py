"""Finds the calls of which an export has both legs, as one inbound and one outbound row, but no trunks.

Such a file belongs to one partner, who is then billed for both rows.

Source: docs/connect/import.md, "Calls in doubt".
"""

from typing import Final

from ledgerd.base.tables.phone_numbers import LAST_DIGITS
from ledgerd.file_checks.calls.call_labels import OUTBOUND
from ledgerd.file_checks.verdict.reconciliation import INBOUND

TOLERANCE_MS: Final = 2_000
"""The legs of one call end within this time, and their talk times differ by no more."""

_LEGS: Final = f"""SELECT talk_ms, least(start_ms, answer_ms) AS setup_ms, answer_ms + talk_ms AS end_ms,
        number % {LAST_DIGITS} AS digits, direction
    FROM ours JOIN ours_text ON ours_text.rowid = row WHERE talk_ms > 0"""
SECOND_LEGS_SQL: Final = f"""WITH leg AS ({_LEGS}),
        inbound AS (SELECT *, unnest([end_ms // {TOLERANCE_MS} + place for place in [-1, 0, 1]]) AS slot
            FROM leg WHERE direction = '{INBOUND}')
    SELECT (talk_ms + 999) // 1000, setup_ms FROM (FROM leg WHERE direction = '{OUTBOUND}') outbound
    SEMI JOIN inbound ON inbound.digits = outbound.digits AND slot = outbound.end_ms // {TOLERANCE_MS}
        AND abs(inbound.end_ms - outbound.end_ms) <= {TOLERANCE_MS}
        AND abs(inbound.talk_ms - outbound.talk_ms) <= {TOLERANCE_MS}"""
"""Selects the seconds and the start of each outbound row that has such an inbound one."""
