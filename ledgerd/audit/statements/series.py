"""Checks a statement against earlier ones: none is missing or replaced, and nothing is billed twice.

Source: docs/spec/statement-file.md, "Earlier statements".
"""

import heapq
from collections.abc import Iterator, Sequence
from datetime import timedelta
from itertools import pairwise
from typing import NamedTuple

from ledger.errors import InvalidProof
from ledgerd.audit.statements.files import ClosedStatement
from ledgerd.audit.statements.tables import reporting_disk_errors
from ledgerd.audit.statements.verify import StatementFacts, VerifiedStatement


class SeriesFacts(NamedTuple):
    """What a comparison with earlier statements found, short of a fault."""

    earlier: int
    uncovered_days: list[str]
    """Ranges between the periods. They may have had no calls, or be closed later."""
    billed_again: int
    """How many calls of earlier statements the last one has as corrections."""


@reporting_disk_errors()
def check_series(latest: VerifiedStatement, earlier: Sequence[VerifiedStatement]) -> SeriesFacts:
    """Compare a statement with earlier ones, which may be in any order. Raises InvalidProof, StoreError."""
    series = [*sorted(earlier, key=lambda verified: _position(verified.facts)), latest]
    for before, after in pairwise(series):
        _check_link(before.facts, after.facts)
    billed_again = _count_billed_again(series) if earlier else 0
    signed = [verified.facts.statement for verified in series if verified.facts.statement]
    return SeriesFacts(len(earlier), _find_uncovered_days(signed), billed_again)


def _count_billed_again(series: Sequence[VerifiedStatement]) -> int:
    """Return how many earlier calls the last statement corrects. Raises InvalidProof if any other call recurs."""

    def read_calls(position: int) -> Iterator[tuple[str, int, int]]:
        facts, tables = series[position]
        for record, is_correction in tables.calls_by_id(has_places=not facts.has_record_tree):
            yield record, position, is_correction

    count = 0
    previous = ""
    # The calls with one record follow each other, in the order of their statements.
    for record, position, is_correction in heapq.merge(*map(read_calls, range(len(series)))):
        if record == previous:
            if not is_correction:
                raise InvalidProof("a call is billed on two statements", where=f"record {record}")
            count += position == len(series) - 1
        previous = record
    return count


def _position(facts: StatementFacts) -> tuple[int, str]:
    return facts.statement.number if facts.statement else 0, facts.recorded_by


def _check_link(before: StatementFacts, after: StatementFacts) -> None:
    if before.chain_id != after.chain_id:
        raise InvalidProof("the statement is from another chain", expected=before.chain_id, actual=after.chain_id)
    if after.statement is None:
        if before.statement is not None:
            raise InvalidProof("the statement is not signed, although an earlier one is")
        return
    number = after.statement.number
    if before.statement is not None and before.statement.number >= number:
        raise InvalidProof(f"statement {before.statement.number} is not earlier than statement {number}")
    is_next = before.statement.number == number - 1 if before.statement else not after.statement.previous
    if not is_next:
        raise InvalidProof(f"there is a gap: statement {number - 1} is missing")
    if after.statement.previous != before.sha256:
        raise InvalidProof(f"statement {number} follows a different version of statement {number - 1}")


def _find_uncovered_days(statements: Sequence[ClosedStatement]) -> list[str]:
    uncovered = []
    for before, after in pairwise(sorted(statements, key=lambda statement: statement.first_day)):
        if after.first_day <= before.last_day:
            raise InvalidProof(f"two statements cover {after.first_day}")
        first = before.last_day + timedelta(1)
        last = after.first_day - timedelta(1)
        if first <= last:
            uncovered.append(f"{first} to {last}")
    return uncovered
