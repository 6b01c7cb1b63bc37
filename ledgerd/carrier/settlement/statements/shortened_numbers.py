"""Finds the calls that a backdated agreement may price by digits that an erasure has removed.

A call is stored without the last digits of its number, unless its rate needs them. They are read from the vault again
when the rates change. If the number is gone by then, the call keeps a shorter prefix than it has for the partner.

Source: docs/reference/accounts.md, "Obstacles".
"""

from bisect import bisect_right
from collections.abc import Sequence
from typing import Final

from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.rating.periods import Days

_STORED_DIGITS: Final = """SELECT agreement, prefix, count(*) FROM book.call_row
    WHERE partner = ? AND billed_ms >= ? AND billed_ms < ? AND height_ours < ? AND seconds_ours > 0
        AND prefix IS NOT NULL
    GROUP BY ALL"""


def count_shortened_numbers(account: AccountState, days: Days) -> int:
    """Return how many calls were recorded before their rates, and have only the beginning of a prefix of these."""
    backdated = (each for each in account.books.rate_changes if not each.is_notice and each.first_day <= days[1] + 1)
    height = max((change.height for change in backdated), default=0)
    span = account.calendar.start_ms(days[0]), account.calendar.start_ms(days[1] + 1)
    rows = account.tables.fetch_rows(_STORED_DIGITS, [account.partner, *span, height])
    prefixes = {
        terms.agreement: sorted(row.prefix for deck in terms.decks.values() for row in deck.rows)
        for terms in (account.terms if rows else ())
    }
    return sum(calls for agreement, digits, calls in rows if _has_longer(prefixes.get(agreement, ()), digits))


def _has_longer(sorted_prefixes: Sequence[str], digits: str) -> bool:
    following = bisect_right(sorted_prefixes, digits)
    return following < len(sorted_prefixes) and sorted_prefixes[following].startswith(digits)
