"""Hashes the calls of each billing day once it has closed, so that a statement only has to combine the days.

The salts of a statement derive from its secret, so the secret of a billing period is drawn when its first day is
hashed. A stored day is used only while the fingerprint of its calls is unchanged: nothing has to invalidate it, and a
change that leaves its calls as they were costs no hashing.

Source: docs/spec/protocol.md, "Statements".
"""

import secrets
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.formats.statement import (
    StatementLine,
    StatementPeriod,
    StatementWithSecret,
    make_day_roots,
    make_statement,
)
from ledgerd.carrier.billing.formats.sum_tree import SumNode
from ledgerd.carrier.billing.legs.call_database import CallDatabase, DatabaseReader
from ledgerd.carrier.billing.postings.books import Basis
from ledgerd.carrier.billing.postings.entries import SIDES, Side
from ledgerd.carrier.billing.sums.account_calls import FINGERPRINTS, ChargedCalls, read_calendar
from ledgerd.carrier.billing.sums.call_sums import read_fingerprints, read_stored_fingerprints
from ledgerd.rating.periods import Days

SECRET_BYTES: Final = 32


class DayTree(NamedTuple):
    """What each carrier charges for a billing day, in the order of their names."""

    roots: list[SumNode]
    lines: list[list[StatementLine]]


def sum_calls(tables: DatabaseReader, partner: str, period: StatementPeriod, directory: Path) -> StatementWithSecret:
    """Return our statement with the Merkle trees of the calls of its period. Raises StoreError.

    tables: a snapshot. directory: for a temporary file.
    """
    first = period.first_day
    last = period.last_day
    own = period.made_by
    secret, trees = _read_current_trees(tables, partner, own, (first, last))
    calls = ChargedCalls(tables, partner, (first, last), own, Basis(own), without=trees)
    lines = _add_lines([*(tree.lines for tree in trees.values()), calls.lines()])
    roots = {day: tree.roots for day, tree in trees.items()}
    return StatementWithSecret(
        make_statement(period, calls.batches(), lines, secret, directory, day_roots=roots), secret
    )


def _read_current_trees(
    tables: DatabaseReader, partner: str, own: Side, days: Days
) -> tuple[bytes, dict[int, DayTree]]:
    """Return the secret for a statement, and the days that were hashed with it and have not changed since."""
    query = "SELECT day, secret, fingerprint, tree FROM book.day_tree WHERE partner = ? AND day BETWEEN ? AND ?"
    # The statement of a single day derives its salts differently.
    rows = tables.fetch_rows(query, [partner, *days]) if days[0] < days[1] and tables.is_current_format else []
    stored = [day for day, *_ in rows]
    fingerprints = read_fingerprints(tables, partner, own, (min(stored), max(stored))) if rows else {}
    current = [(day, secret, tree) for day, secret, fingerprint, tree in rows if fingerprints.get(day) == fingerprint]
    if not current:
        return secrets.token_bytes(SECRET_BYTES), {}
    # A period that is not one of the billing cycle may have days with different secrets.
    ((chosen, _),) = Counter(secret for _, secret, _ in current).most_common(1)
    return chosen, {
        day: msgspec.msgpack.decode(tree, type=DayTree) for day, secret, tree in current if secret == chosen
    }


def _add_lines(parts: Iterable[Sequence[Sequence[StatementLine]]]) -> list[list[StatementLine]]:
    totals = [defaultdict[str, tuple[int, int, int]](lambda: (0, 0, 0)) for _ in SIDES]
    for part in parts:
        for sums, lines in zip(totals, part, strict=True):
            for line in lines:
                calls, seconds, amount = sums[line.destination]
                sums[line.destination] = calls + line.calls, seconds + line.seconds, amount + line.amount
    return [[StatementLine(destination, *each) for destination, each in sums.items()] for sums in totals]


def find_days_to_hash(
    tables: CallDatabase, partner: str, own: Side, is_wanted: Callable[[int], bool] = lambda _: True
) -> list[int]:
    """Return the billing days with calls that have closed, and have changed since they were hashed, if ever."""
    if not (closed := tables.closed_days(partner)):
        return []
    calendar = read_calendar(tables, partner)
    hashed = dict(tables.fetch_rows("SELECT day, fingerprint FROM book.day_tree WHERE partner = ?", [partner]))
    _, stored = read_stored_fingerprints(tables, partner, (min(closed), max(closed)))

    def has_closed(day: int) -> bool:
        utc_days = range(calendar.start_ms(day) // DAY_MS, (calendar.start_ms(day + 1) - 1) // DAY_MS + 1)
        # The days before the first call are never closed.
        return utc_days[-1] in closed and all(each in closed or each < min(closed) for each in utc_days)

    # Only if these differ are the calls of open days read, a few of which may be billed on a closed one.
    changed = (day for day, total in stored.items() if total % FINGERPRINTS != hashed.get(day))
    days = sorted(day for day in changed if is_wanted(day) and has_closed(day))
    fingerprints = read_fingerprints(tables, partner, own, (days[0], days[-1])) if days else {}
    return [day for day in days if fingerprints.get(day) != hashed.get(day)]


def hash_day(tables: CallDatabase, partner: str, own: Side, day: int, period: Days, directory: Path) -> int:
    """Store the tree of a billing day, and return how many calls it has. Only for the writer. Raises StoreError.

    period: of the billing cycle, with this day. directory: for a temporary file.
    """
    query = "SELECT secret FROM book.day_tree WHERE partner = ? AND day BETWEEN ? AND ? ORDER BY day LIMIT 1"
    ((secret,),) = tables.fetch_rows(query, [partner, *period]) or [(secrets.token_bytes(SECRET_BYTES),)]
    calls = ChargedCalls(tables, partner, (day, day), own, Basis(own))
    tree = DayTree(make_day_roots(day, calls.batches(), secret, directory), calls.lines())
    row = [partner, day, secret, read_fingerprints(tables, partner, own, (day, day)).get(day)]
    with tables.transaction():
        tables.db.execute("DELETE FROM book.day_tree WHERE partner = ? AND day = ?", [partner, day])
        tables.db.execute("INSERT INTO book.day_tree VALUES (?, ?, ?, ?, ?)", [*row, msgspec.msgpack.encode(tree)])
    return sum(root.calls for root in tree.roots)


def delete_trees(tables: CallDatabase, partner: str, days: Collection[int]) -> None:
    """Delete the trees of some days, and with the last one of a period its secret. Raises StoreError."""
    query = "SELECT day FROM book.day_tree WHERE partner = ?"
    if days and (stored := [day for (day,) in tables.fetch_rows(query, [partner]) if day in days]):
        with tables.transaction():
            query = "DELETE FROM book.day_tree WHERE partner = ? AND day IN (SELECT unnest(?))"
            tables.db.execute(query, [partner, stored])
