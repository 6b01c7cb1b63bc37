"""Finds the columns in which a switch states its own charge or billed duration for each side of a call.

Source: docs/connect/import.md, "The switch's own charges".
"""

from __future__ import annotations

import re
from typing import Final

from ledgerd.file_checks.calls.call_file import CallFile
from ledgerd.file_checks.calls.column_contents import Column
from ledgerd.file_checks.calls.supplier_charges import has_charges
from ledgerd.tables.column_names import split_column_name

STATED_FIELDS: Final = ("charge", "billed", "supplier_charge", "supplier_billed")
_SUPPLIER: Final = re.compile(r"\b(?:supplier|vendor|provider|carrier|trunk|egress|term\w*|out|buy\w*|agent\w*)\b")
_CUSTOMER: Final = re.compile(r"\b(?:customer|client|ingress|orig\w*|in|sell\w*|sale|retail|revenue|price)\b")
_CHARGE: Final = re.compile(r"(?:price|cost|charged?|amount|revenue|debit)\b")
_BILLED: Final = re.compile(r"\b(?:billed|billing|charged|rated|rounded|bill) (?:duration|time|sec\w*|min\w*)\b")
_NO_CHARGE: Final = re.compile(r"\b(?:rate|per|unit|tax|vat|connect\w*|setup|id|code|type|cent(?:er|re)|currency)\b")


def find_stated_columns(file: CallFile) -> dict[str, Column]:
    """Return the columns for ``STATED_FIELDS``: those that are declared, and else those that their names show."""
    declared = {field: file.roles.named(field)[0] for field in STATED_FIELDS if field in file.own.columns}
    if file.switch is not None:
        return declared
    used = {file.talk_sources[0].column, *file.columns.values(), *declared.values()}
    names = {column: split_column_name(column.name) for column in file.sample.columns if column not in used}
    billed = [
        column
        for column, name in names.items()
        if (column in file.roles.named("billed") or _BILLED.search(name)) and column.duration_formats
    ]
    charges = [
        column
        for column, name in names.items()
        if (column in file.roles.named("charge") or _CHARGE.search(name))
        and not (column in billed or _NO_CHARGE.search(name))
        and has_charges(file, column)
    ]
    found: dict[str, Column] = {}
    for field, columns in (("charge", charges), ("billed", billed)):
        for column in columns:
            found.setdefault(f"supplier_{field}" if _is_suppliers(names[column]) else field, column)
    return found | declared


def _is_suppliers(name: str) -> bool:
    """A cost is what the supplier charges, unless the name says whose it is."""
    return bool(_SUPPLIER.search(name) or ("cost" in name and not _CUSTOMER.search(name)))
