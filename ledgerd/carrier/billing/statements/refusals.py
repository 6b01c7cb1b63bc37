"""Refuses to sign a statement that has obstacles, unless the user has accepted them."""

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from ledger.errors import LedgerError
from ledgerd.carrier.billing.formats.account_parts import (
    OVERRIDES_MAX,
)
from ledgerd.carrier.billing.postings.obstacles import is_lifted
from ledgerd.carrier.billing.postings.views import MISSING_CALLS, Approval, Obstacle


class StatementMismatch(LedgerError):
    """A statement cannot be signed as it is."""


class Obstructed(StatementMismatch):
    """A statement has obstacles that the user has not accepted.

    Attributes:
        obstacles: all of them; the error has the hint of the first.
    """

    def __init__(self, obstacles: Sequence[Obstacle]) -> None:
        super().__init__("; ".join(obstacle.text for obstacle in obstacles), hint=obstacles[0].hint)
        self.obstacles = obstacles


def raise_first(obstacles: Iterable[Obstacle]) -> None:
    """Raise Obstructed if there are obstacles."""
    if found := list(obstacles):
        raise Obstructed(found)


def add_missing_counts(further: Sequence[Obstacle], earlier: Sequence[Obstacle]) -> list[Obstacle]:
    """Return further obstacles with counts that include the earlier ones, since one number accepts them all."""
    counted = max((int(each.value) for each in earlier if each.accept == "missing"), default=0)
    return [
        replace(each, value=str(counted + int(each.value))) if each.accept == "missing" else each for each in further
    ]


def apply_approval(obstacles: Sequence[Obstacle], approval: Approval) -> list[str]:
    """Return what the user has accepted, in words. Raises Obstructed unless that is everything."""
    raise_first(obstacle for obstacle in obstacles if not is_lifted(obstacle, approval))
    # The partner reads these, and must not learn about our other traffic.
    texts = (MISSING_CALLS if obstacle.code == "missing" else obstacle.text for obstacle in obstacles)
    return [f"accepted: {text}" for text in dict.fromkeys(texts)][:OVERRIDES_MAX]
