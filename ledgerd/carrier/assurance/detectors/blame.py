"""Decides whose fault a change on a route is, by comparing the supplier's customers and the customers' suppliers.

A customer whose traffic has surged is calling other people than usual, so its calls are no evidence, unless
other customers confirm them.

Terms:

- A *symptom* is an outcome that becomes rarer or more common, such as fewer answers (see ``symptoms``).
- A *tally* counts some attempts, those with the outcome, and those that would usually have it.
- Its *level* is normally 1, and falls towards 0 as the symptom worsens. Its *surprise* is the evidence against chance.
- The *worst* customer has the largest *excess*: the attempts that went wrong beyond the usual number.
- A *witness* is a tally for comparison. ``_compare`` has three: the supplier's other customers (``others``), the worst
  customer's calls via other suppliers (``elsewhere``), and all calls via other suppliers (``peers``).

Example. Customers A and B each make 1,000 attempts via supplier X, and as many via Y. Usually half are answered. If
that falls to a tenth for both customers via X only, X is blamed. If it does so only for A, via both suppliers, A is
blamed. If it does so for all calls, the destination is blamed.
"""

from collections import defaultdict
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

from ledgerd.call_verification.fraud.detector_types import SURPRISE_MIN
from ledgerd.carrier.assurance.detectors.symptoms import FEWER_FAILURES, Symptom, Tally

ATTEMPTS_MIN: Final = 15
CONFIRMED_SURPRISE_MIN: Final = 3.5
"""Enough if other suppliers are doing well at the same time. Otherwise ``SURPRISE_MIN`` is required."""
WITNESS_SURPRISE_MIN: Final = 1.5
WITNESS_ATTEMPTS_MIN: Final = 10
SURGES_MIN: Final = 2
ALIKE_SHARE_MIN: Final = 0.5
"""A supplier's fault affects the other customers' calls at least this much, relative to those of the worst."""
AFFECTED_LEVEL_MAX: Final = 0.7
CHANGED_SHARE_MIN: Final = 0.08
"""An outcome that becomes more common must do so by this share of the attempts."""


class Cell(NamedTuple):
    """One customer's attempts via one supplier."""

    customer: str
    supplier: str
    tally: Tally
    is_surge: bool


class Blame(NamedTuple):
    """Who is named, the attempts that show it, and what they were compared with."""

    party: Literal["supplier", "customer", "destination"]
    partner: str
    tally: Tally
    customers: int
    others: Tally
    """Via other suppliers, or of other customers."""


def is_changed(symptom: Symptom, tally: Tally, surprise_min: float) -> bool:
    """Return whether a change is both large and beyond chance."""
    is_large = symptom.is_falling or symptom.excess(tally) >= CHANGED_SHARE_MIN * tally.attempts
    return (
        tally.attempts >= ATTEMPTS_MIN
        and is_large
        and symptom.level(tally) <= symptom.level_max
        and symptom.surprise_below(tally) >= surprise_min
    )


def judge(symptom: Symptom, supplier: str, cells: Sequence[Cell], *, is_one_route: bool) -> Blame | None:
    """Return who is behind a supplier's symptom; None if there is none, or if it is too early to say.

    cells: of all suppliers to the same destinations.
    """
    verdict = _compare(symptom, supplier, [cell for cell in cells if not cell.is_surge])
    surges = [cell for cell in cells if cell.is_surge and cell.supplier == supplier]
    if verdict is not None or not is_one_route or len(surges) < SURGES_MIN or symptom is FEWER_FAILURES:
        return verdict
    # Several surges are evidence if the symptom remains without either of the worst, which may be campaigns.
    *_, second, worst = sorted(surges, key=lambda cell: symptom.excess(cell.tally))
    verdict = _blame_supplier_without(worst, symptom, cells)
    if verdict is None or _blame_supplier_without(second, symptom, cells) is None:
        return None
    # On a holiday, all customers surge, and the called network may be congested.
    may_be_congestion = symptom.is_falling and verdict.others.attempts < WITNESS_ATTEMPTS_MIN
    return None if may_be_congestion else verdict


def _blame_supplier_without(surge: Cell, symptom: Symptom, cells: Sequence[Cell]) -> Blame | None:
    """Return the verdict on a surge's supplier, if the other customers' calls show a similar fault."""
    verdict = _compare(symptom, surge.supplier, [cell for cell in cells if cell.customer != surge.customer])
    if verdict is None or verdict.party != "supplier":
        return None
    is_alike = _excess_share(symptom, verdict.tally) >= ALIKE_SHARE_MIN * _excess_share(symptom, surge.tally)
    return verdict if is_alike else None


def _excess_share(symptom: Symptom, tally: Tally) -> float:
    return symptom.excess(tally) / tally.attempts


def _compare(symptom: Symptom, supplier: str, cells: Sequence[Cell]) -> Blame | None:
    by_customer = defaultdict[str, list[Tally]](list)
    for cell in cells:
        if cell.supplier == supplier:
            by_customer[cell.customer].append(cell.tally)
    customer_tallies = {customer: Tally.of(tallies) for customer, tallies in by_customer.items()}
    route = Tally.of(customer_tallies.values())
    if not is_changed(symptom, route, CONFIRMED_SURPRISE_MIN):
        return None
    worst = max(customer_tallies, key=lambda name: symptom.excess(customer_tallies[name]))
    others = Tally.of(tally for customer, tally in customer_tallies.items() if customer != worst)
    elsewhere = Tally.of(cell.tally for cell in cells if cell.supplier != supplier and cell.customer == worst)
    peers = Tally.of(cell.tally for cell in cells if cell.supplier != supplier)
    is_sure = symptom.surprise_below(route) >= SURPRISE_MIN
    # A customer may send a campaign via one supplier, so its better results elsewhere do not outweigh other customers'.
    are_others_spared = _is_better(symptom, others, customer_tallies[worst])
    is_shared = _is_affected(symptom, others) or (
        _is_better(symptom, elsewhere, customer_tallies[worst]) and not are_others_spared
    )
    if not is_shared and others.attempts >= WITNESS_ATTEMPTS_MIN:
        whole = Tally.of([customer_tallies[worst], elsewhere])
        is_customers_fault = are_others_spared and is_changed(symptom, whole, SURPRISE_MIN)
        return Blame("customer", worst, whole, 1, others) if is_customers_fault else None
    if _is_affected(symptom, peers):
        whole = Tally.of([route, peers])
        customers = len({cell.customer for cell in cells})
        is_general = _is_affected(symptom, Tally.of(cell.tally for cell in cells if cell.customer != worst))
        if not is_changed(symptom, whole, SURPRISE_MIN):
            return None
        if is_general:
            return Blame("destination", "", whole, customers, Tally())
        return Blame("customer", worst, whole, 1, Tally())
    is_confirmed = _is_better(symptom, peers, route)
    if symptom is FEWER_FAILURES:
        # More answers are good news, unless the evidence is strong that other suppliers cannot get them.
        is_at_fault = is_confirmed and is_shared and is_sure
    elif is_confirmed:
        is_at_fault = is_shared or is_sure
    else:
        is_at_fault = is_sure and peers.attempts < WITNESS_ATTEMPTS_MIN
    if is_at_fault:
        return Blame("supplier", supplier, route, len(customer_tallies), peers)
    return None


def _is_affected(symptom: Symptom, tally: Tally) -> bool:
    return symptom.level(tally) <= AFFECTED_LEVEL_MAX and symptom.surprise_below(tally) >= WITNESS_SURPRISE_MIN


def _is_better(symptom: Symptom, witness: Tally, affected: Tally) -> bool:
    surprise = symptom.surprise_above(witness, symptom.level(affected))
    is_clear = symptom.level(affected) <= symptom.level_max * symptom.level(witness)
    return symptom.level(witness) > AFFECTED_LEVEL_MAX and is_clear and surprise >= WITNESS_SURPRISE_MIN
