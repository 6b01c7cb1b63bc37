"""Converts an electronic invoice to the lines that are checked. Only the kind of a line is not stated in the data."""

from collections.abc import Iterator
from decimal import ROUND_HALF_UP, Decimal
from typing import Final

from ledgerd.file_checks.invoices import line_kinds
from ledgerd.file_checks.invoices.electronic.contents import ElectronicInvoice, Item
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine, as_fee_line
from ledgerd.file_checks.invoices.line_kinds import BALANCE, CALLS, INBOUND, MESSAGES, OTHER, TAX, TOTAL
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.rating.decks.destination_names import parse_destination_name
from ledgerd.rating.money import CALL_PLACES, RATE_PLACES

SECONDS_PER_UNIT: Final = {"SEC": 1, "MIN": 60, "HUR": 3_600}
"""The units of time in UN/ECE Recommendation 20 in which calls are billed."""
_HOURS: Final = "HUR"
_CALL: Final = "C0"


def read_lines(invoice: ElectronicInvoice, choices: Choices) -> list[InvoiceLine]:
    """Return the items, then the allowances, charges, tax and totals. A credit note's amounts are negative."""
    sign = -1 if invoice.is_credit_note else 1
    timed_subjects = {_subject(item) for item in invoice.items if item.unit in SECONDS_PER_UNIT}
    lines = [
        _item_line(item, invoice, choices, is_beside_minutes=_subject(item) in timed_subjects) for item in invoice.items
    ]
    # A price per call for a destination that also has minutes is its connection fee, whatever it is called.
    timed_destinations = {_destination(line) for line in lines if line.seconds and _names_country(line.name)}
    lines = [
        line._replace(is_fee=True) if line.calls and _destination(line) in timed_destinations else line
        for line in lines
    ]
    for kind, name, amount in _closing_lines(invoice):
        if amount or kind == TOTAL:
            lines.append(_line(kind, name, amount, invoice.currency))
    return [
        line._replace(
            number=number,
            amount=sign * line.amount,
            seconds=line.seconds and sign * line.seconds,
            calls=line.calls and sign * line.calls,
        )
        for number, line in enumerate(lines, 1)
    ]


def _closing_lines(invoice: ElectronicInvoice) -> Iterator[tuple[str, str, Decimal]]:
    totals = invoice.totals
    for reason, amount in invoice.adjustments:
        yield OTHER, reason or ("Allowance" if amount < 0 else "Charge"), amount
    yield TAX, "Tax", totals.tax
    for reason, amount in invoice.third_party:
        yield OTHER, reason or "Collected for a third party", amount
    yield OTHER, "Rounding", totals.rounding
    yield BALANCE, "Paid in advance", -totals.prepaid
    yield TOTAL, "Amount due", totals.payable


def _item_line(item: Item, invoice: ElectronicInvoice, choices: Choices, *, is_beside_minutes: bool) -> InvoiceLine:
    # A product such as "Voice termination" may have its destination in the description.
    is_described = not _names_country(item.name) and _names_country(item.description)
    name = item.description if is_described or not item.name else item.name
    kind, is_doubtful = _classify(item, choices, is_beside_minutes=is_beside_minutes)
    line = _line(kind, name, item.amount, invoice.currency)._replace(is_doubtful=is_doubtful)
    if item.quantity is not None and item.unit in SECONDS_PER_UNIT:
        line = line._replace(seconds=item.quantity * SECONDS_PER_UNIT[item.unit], rate=_rate_per_minute(item))
    elif not line_kinds.kind_by_words(f"{item.name} | {item.description}"):
        count = None if item.quantity is None else int(item.quantity)
        line = line._replace(calls=count if item.unit == _CALL else None)
        line = as_fee_line(line, f"{item.name} | {item.description}", count) or line
    if item.days != invoice.days:
        line = line._replace(days=item.days)
    for texts, chosen in ((choices.exclude_lines, OTHER), (choices.include_lines, CALLS)):
        if any(text.lower() in label.lower() for text in texts for label in (line.label, item.name)):
            return line._replace(kind=chosen, is_doubtful=False)
    return line


def _classify(item: Item, choices: Choices, *, is_beside_minutes: bool) -> tuple[str, bool]:
    """Return the kind of an item, and whether that is doubtful.

    is_beside_minutes: the name of an item with a duration begins with the same word, as that of a connection fee does.
    """
    text = f"{item.name} | {item.description}"
    kind = line_kinds.kind_by_words(item.name) or line_kinds.kind_by_words(item.description)
    if kind == INBOUND and choices.direction in {"inbound", "all"}:
        kind = ""
    if kind in {INBOUND, MESSAGES}:
        return kind, False
    names_calls = line_kinds.mentions_calls(text) or _names_country(item.name)
    may_be_inbound = bool(item.amount) and line_kinds.may_be_inbound(text)
    if item.unit in {*SECONDS_PER_UNIT, _CALL} - {_HOURS}:
        # Support and recordings are billed by the minute too.
        return CALLS, may_be_inbound or (bool(kind) and not names_calls)
    if kind or line_kinds.mentions_credit(item.name) or line_kinds.names_numbers(item.name):
        return OTHER, False
    if names_calls:
        # Without a duration, "Mobile" may as well be a handset or a contract.
        is_plain = item.unit == _HOURS or is_beside_minutes or line_kinds.names_outbound_calls(text)
        return CALLS, may_be_inbound or not is_plain
    return OTHER, is_beside_minutes and item.unit != _HOURS and bool(item.amount)


def _rate_per_minute(item: Item) -> int | None:
    """Return the price of a minute in 10^-8; None if adjustments make the amount more than minutes times price."""
    if item.price is None or item.adjustments:
        return None
    base_seconds = _base_quantity_in_item_units(item) * SECONDS_PER_UNIT[item.unit]
    return _to_units(item.price * 60 / base_seconds, RATE_PLACES)


def _base_quantity_in_item_units(item: Item) -> Decimal:
    """Return the quantity that the price is for. Suppliers may count seconds, and state the price of a minute."""
    if item.unit in SECONDS_PER_UNIT and item.base_unit in SECONDS_PER_UNIT:
        return item.base_quantity * SECONDS_PER_UNIT[item.base_unit] / SECONDS_PER_UNIT[item.unit]
    return item.base_quantity


def _line(kind: str, name: str, amount: Decimal, currency: str) -> InvoiceLine:
    units = _to_units(amount, CALL_PLACES)
    return InvoiceLine(
        number=0,
        kind=kind,
        name=name,
        prefixes="",
        calls=None,
        seconds=None,
        rate=None,
        amount=units,
        currency=currency,
    )


def _subject(item: Item) -> str:
    return item.name.lower().partition(" ")[0]


def _destination(line: InvoiceLine) -> tuple[frozenset[str], bool]:
    name = parse_destination_name(line.name)
    return frozenset(name.countries), name.is_mobile


def _names_country(text: str) -> bool:
    return bool(parse_destination_name(text).countries)


def _to_units(value: Decimal, decimals: int) -> int:
    return int(value.scaleb(decimals).to_integral_value(ROUND_HALF_UP))
