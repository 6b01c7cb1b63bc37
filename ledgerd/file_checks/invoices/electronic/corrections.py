"""Decides which of several electronic documents count: a copy counts once, and a correction replaces its original."""

from collections.abc import Sequence
from typing import Final

from ledger.errors import InputError
from ledger.texts import Text
from ledgerd.base.tables.guesses import Guess
from ledgerd.file_checks.invoices.electronic.contents import ElectronicInvoice

CORRECTION: Final = "corrected invoice"
_CHECK_ALONE: Final = Text("check only the documents that still apply")


def apply_corrections(documents: Sequence[ElectronicInvoice]) -> tuple[list[ElectronicInvoice], list[Guess]]:
    """Return the documents that count, and what was assumed about the others. Raises InputError."""
    distinct = _without_copies(documents)
    replaced = list[ElectronicInvoice]()
    guesses = list[Guess]()
    for correction in (document for document in distinct if document.is_correction):
        for original in distinct:
            if not _corrects(correction, original) or _is_difference(correction, original):
                continue
            credit_notes = [note for note in distinct if note.is_credit_note and original.number in note.refers_to]
            replaced += [original, *credit_notes]
            guesses.append(_describe_replacement(correction, original, credit_notes))
    counted = [document for document in distinct if document not in replaced]
    numbers = [number for document in counted if document.is_correction for number in set(document.refers_to)]
    if not counted or len(numbers) > len(set(numbers)):
        hint = "Check only the latest version"
        raise InputError("several documents correct the same invoice", where=distinct[-1].file, hint=hint)
    return counted, guesses


def _without_copies(documents: Sequence[ElectronicInvoice]) -> list[ElectronicInvoice]:
    """Return each document once: it may be given both as XML and within a PDF."""
    by_number: dict[tuple[bool, bool, str], ElectronicInvoice] = {}
    for document in documents:
        key = document.is_credit_note, document.is_correction, document.number or document.file
        if by_number.setdefault(key, document).totals.payable != document.totals.payable:
            what = f"two documents have the number {document.number}, but different totals"
            raise InputError(what, where=document.file, hint="Check only the latest version")
    return list(by_number.values())


def _names(correction: ElectronicInvoice, original: ElectronicInvoice) -> bool:
    return bool(original.number) and original.number in {correction.number, *correction.refers_to}


def _corrects(correction: ElectronicInvoice, original: ElectronicInvoice) -> bool:
    if original is correction or original.is_credit_note:
        return False
    has_other_period = bool(correction.days and original.days) and correction.days != original.days
    return _names(correction, original) or not (has_other_period or original.is_correction)


def _is_difference(correction: ElectronicInvoice, original: ElectronicInvoice) -> bool:
    """Return whether a correction reverses charges of the original, so that both have to be added up."""
    charged = {item.name for item in original.items if item.amount > 0}
    credited = {item.name for item in original.items if item.amount < 0}
    reversed_names = {item.name for item in correction.items if item.amount < 0}
    is_negative = sum(item.amount for item in correction.items) < 0
    return is_negative or bool(reversed_names & (charged - credited))


def _describe_replacement(
    correction: ElectronicInvoice, original: ElectronicInvoice, credit_notes: Sequence[ElectronicInvoice]
) -> Guess:
    reading = f"corrected invoice {correction.number} replaces invoice {original.number}"
    reading += "".join(f" and credit note {note.number}" for note in credit_notes)
    credited = sum(note.totals.payable for note in credit_notes)
    is_cancelled = credited == original.totals.payable
    omitted = {item.name for item in original.items} - {item.name for item in correction.items}
    if is_cancelled:
        return Guess(CORRECTION, reading, evidence="that invoice was credited in full")
    if not _names(correction, original):
        doubt = "it does not refer to that invoice"
    elif credit_notes:
        doubt = "it may not include the credit"
    elif omitted:
        doubt = "it lacks some of the lines, and may list only the changes"
    else:
        return Guess(CORRECTION, reading, evidence="it refers to that invoice and restates every line")
    return Guess(CORRECTION, f"{reading}, although {doubt}", advice=_CHECK_ALONE)
