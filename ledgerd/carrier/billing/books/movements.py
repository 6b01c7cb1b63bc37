"""Lists every change of a balance. The statement of account and both journals are views of this one list."""

import re
from collections.abc import Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Final, Literal, NamedTuple

from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.facts import BilledPeriod
from ledgerd.carrier.billing.books.records import AccountRole, Entry
from ledgerd.rating.currencies import format_money
from ledgerd.rating.periods import Days, format_period

Group = Literal["opening", "charges", "notes", "payments"]
REVERSAL_SUFFIX: Final = "-reversal"
"""Follows the ID of an entry in that of its reversal."""
NO_NUMBERS: Final[Mapping[str, str]] = MappingProxyType({})
"""The default for the statements' numbers by digest."""
_GROUPS: Final[dict[str, Group]] = {
    "opening_balance": "opening", "fee": "charges", "invoice": "charges", "release": "charges", "credit_note": "notes",
    "debit_note": "notes", "write_off": "notes", "bank_charge": "notes", "payment": "payments",
    "invoice_offset": "charges",
}  # fmt: skip
_FIXED_ROLES: Final[dict[str, AccountRole]] = {
    "payment": "bank", "opening_balance": "opening", "write_off": "write_offs", "bank_charge": "bank_charges",
}  # fmt: skip
_INTERNAL_ROLES: Final = frozenset({"write_offs", "bank_charges"})
_TITLES: Final = {
    "write_off": "Write-off", "release": "Held amount released", "invoice_offset": "Already in an accepted invoice",
}  # fmt: skip


class Movement(NamedTuple):
    """A charge, an entry, or the reversal of either."""

    id: str
    type: str
    text: str
    group: Group
    partner: str
    currency: str
    periods: Sequence[Days]
    amount: int
    contra: AccountRole
    """The account on the other side from ``account``."""
    booked_day: int
    """When it was agreed, issued, paid or reversed."""
    effective_day: int
    """For revenue and cost, a day in the period that they belong to; otherwise ``booked_day``."""
    due_day: int | None
    reference: str
    actor: str
    account: AccountRole = "partner"
    """Only an accrual and its release have another."""


def format_periods(periods: Sequence[Days]) -> str:
    """Return the names of some periods, separated by commas."""
    return ",".join(map(format_period, periods))


def describe_with_number(movement: Movement, numbers: Mapping[str, str]) -> str:
    """Return a movement's text, with the number of its statement if it is a charge for calls."""
    number = numbers.get(movement.reference)
    return f"{movement.text}, statement {number}" if number else movement.text


def describe_for_partner(movement: Movement, title: str = "", *, is_cancelled: bool = False) -> str:
    """Return what the partner reads, with the reference of a document or payment.

    title: the partner's display name, if it has one. is_cancelled: the movement was a mistake.
    """
    text = text_for_partner(movement, title)
    reference = reference_for_partner(movement, is_mistake=is_cancelled)
    if reference and not movement.type.startswith(("revenue", "cost")):
        text = f"{text}: {reference}"
    return f"Cancelled: {text}" if is_cancelled else text


def text_for_partner(movement: Movement, title: str = "") -> str:
    """Return a movement's text with the partner's display name. That we have written off an amount is internal."""
    if movement.contra in _INTERNAL_ROLES:
        return "Adjustment"
    # With a function as the replacement, a backslash in the title stays text.
    pattern = rf"\b(to|from|by) {re.escape(movement.partner)}(?= for |$)"
    return re.sub(pattern, lambda match: f"{match[1]} {title or movement.partner}", movement.text)


def reference_for_partner(movement: Movement, *, is_mistake: bool) -> str:
    """Return a movement's reference, unless it is our reason for a write-off or a reversal."""
    # A payment that was entered by mistake may be another customer's.
    is_foreign = is_mistake and movement.group == "payments"
    is_reason = movement.contra in _INTERNAL_ROLES or movement.type.endswith("_reversal")
    return "" if is_foreign or is_reason else movement.reference


def list_movements(books: CarrierBooks) -> list[Movement]:
    """Return those of the periods, and then those of the entries."""
    movements = [movement for period in books.periods for movement in _period_movements(books, period)]
    for entry in books.entries.values():
        movements.append(movement := entry_movement(books, entry))
        if (reversal := books.reversals.get(entry.id)) is not None:
            movements.append(_reversed(movement, reversal.day, reversal.shown_reason, reversal.actor))
    return movements


def _period_movements(books: CarrierBooks, period: BilledPeriod) -> Iterator[Movement]:
    sides: dict[AccountRole, int] = {"revenue": period.revenue, "cost": -period.cost}
    for role, amount in sides.items():
        if amount:
            yield from with_reversal(charge_movement(books, period, role, amount), period)


def charge_movement(books: CarrierBooks, period: BilledPeriod, role: AccountRole, amount: int) -> Movement:
    """Return the movement for a period's revenue or cost."""
    return Movement(
        id=f"{period.digest[:16]}-{period.currency}-{role}",
        type=role,
        text=f"Calls charged {'to' if role == 'revenue' else 'by'} {period.partner}",
        group="charges",
        partner=period.partner,
        currency=period.currency,
        periods=[period.days],
        amount=amount,
        contra=role,
        booked_day=period.booked_day,
        effective_day=period.days[1],
        due_day=books.due_day(period.partner, period.days),
        reference=period.digest,
        actor=period.actor,
    )


def with_reversal(movement: Movement, period: BilledPeriod) -> Iterator[Movement]:
    """Yield a movement of a period, and its reversal if the period was superseded."""
    yield movement
    if period.superseded_day is not None:
        yield _reversed(movement, period.superseded_day, period.digest, actor="")


def entry_movement(books: CarrierBooks, entry: Entry) -> Movement:
    """Return the movement that an entry makes."""
    kind = entry.kind if entry.kind != "payment" else "payment_received" if entry.amount < 0 else "payment_sent"
    period = entry.periods[0] if entry.periods and entry.creditor is not None else None
    return Movement(
        id=entry.id,
        type=kind,
        text=_describe(entry, kind),
        group=_GROUPS[entry.kind],
        partner=entry.partner,
        currency=entry.currency,
        periods=entry.periods,
        amount=entry.amount,
        contra=_contra_of(entry),
        booked_day=entry.day,
        effective_day=entry.effective_day,
        due_day=None if period is None else books.due_day(entry.partner, books.due_period(entry, period)),
        reference=entry.shown_reference,
        actor=entry.actor,
    )


def _contra_of(entry: Entry) -> AccountRole:
    is_sale = entry.creditor == "us"
    if entry.kind == "fee":
        return "fee_revenue" if is_sale else "fee_cost"
    return _FIXED_ROLES.get(entry.kind, "revenue" if is_sale else "cost")


def _describe(entry: Entry, kind: str) -> str:
    face, held = (format_money(abs(amount), entry.currency) for amount in (entry.face_amount, entry.held))
    if kind == "invoice":
        title = "Additional invoice of" if entry.is_additional else "Adjustment to the invoice total of"
        return f"{title} {face}" + (f", less {held} held back" if entry.held else "")
    title = _TITLES.get(kind, kind.replace("_", " ").capitalize())
    if kind not in {"credit_note", "debit_note", "fee"}:
        return title
    title += f" {'to' if entry.creditor == 'us' else 'from'} {entry.partner}"
    return f"{title} for {face}, of which {held} was held back" if entry.held else title


def _reversed(movement: Movement, day: int, reference: str, actor: str) -> Movement:
    # The reversal of a payment has the day of its return, or its own. Anything else was wrong from the start.
    is_payment = movement.group == "payments"
    return movement._replace(
        id=movement.id + REVERSAL_SUFFIX,
        type=f"{movement.type}_reversal",
        text=f"Reversal: {movement.text}",
        amount=-movement.amount,
        booked_day=day,
        effective_day=day if is_payment else movement.effective_day,
        due_day=None,
        reference=reference,
        actor=actor,
    )
