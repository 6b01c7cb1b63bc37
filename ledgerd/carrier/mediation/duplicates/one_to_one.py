"""Pairs the rows of one source with earlier calls, so that each call stands for at most one row. No I/O."""

from collections import deque
from collections.abc import Hashable, Mapping

Distance = tuple[int, ...]


def match_one_to_one[Call: Hashable](candidates: Mapping[int, Mapping[Call, Distance]]) -> dict[int, Call]:
    """Return the call of as many rows as possible, preferring the closest pairs.

    candidates: for each row, the calls that it may describe.
    """
    pairs = [(distance, row, call) for row, calls in candidates.items() for call, distance in calls.items()]
    call_of = dict[int, Call]()
    row_of = dict[Call, int]()
    for _, row, call in sorted(pairs, key=lambda pair: pair[:2]):
        if row not in call_of and call not in row_of:
            call_of[row] = call
            row_of[call] = row
    # Among redials a second apart, rounding can make the closest call the wrong one, and leave a row without any.
    exhausted = set[Call]()
    for row in candidates:
        if row not in call_of:
            _make_room(row, candidates, call_of, row_of, exhausted)
    return call_of


def _make_room[Call: Hashable](
    unmatched: int,
    candidates: Mapping[int, Mapping[Call, Distance]],
    call_of: dict[int, Call],
    row_of: dict[Call, int],
    exhausted: set[Call],
) -> None:
    """Give a row a call by moving other rows to free calls. If that fails, add the calls tried to ``exhausted``.

    This is a breadth-first search for an *augmenting path*. Example: row 2 fits only call X, which row 1 has, and row 1
    also fits the free call Y. The search notes that 2 wants X and 1 wants Y. Then 1 takes Y, and 2 takes X.
    """
    wanted_by = dict[Call, int]()
    rows = deque([unmatched])
    while rows:
        row = rows.popleft()
        for call in candidates[row]:
            if call in wanted_by or call in exhausted:
                continue
            wanted_by[call] = row
            if call in row_of:
                rows.append(row_of[call])
                continue
            # This call is free. Walk the path backwards: each row takes the call that it wants and frees the one that
            # it had, until the unmatched row, which had none.
            freed: Call | None = call
            while freed is not None:
                taker = wanted_by[freed]
                row_of[freed] = taker
                given_up = call_of.get(taker)
                call_of[taker] = freed
                freed = given_up
            return
    exhausted.update(wanted_by)
