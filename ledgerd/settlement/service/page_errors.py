"""Rewords errors for the browser, where users have forms instead of commands and options."""

from __future__ import annotations

import re
from typing import Final

from ledger.errors import LedgerError
from ledgerd.settlement.service.page_requests import RequestErrorDetails

_COMMAND: Final = re.compile(r"\b(?:ledger-settle|ledger-agent|ledgerctl|systemctl) (?!run\b)[a-z]")
_SERVICE: Final = re.compile(r"\bledger-settle run\b")
_OPTION: Final = re.compile(r"--(?=[a-z])")
_FIELDS: Final = {"--words": "comment", "--pdf": "PDF", "MEMBER": "partner", "PERIOD": "period", "ID": "dispute"}


class NoSuchObject(LedgerError):
    """The call, task or notice that a request names does not exist."""


def make_error_details(error: LedgerError) -> RequestErrorDetails:
    """Convert an error for a page: options become names of form fields."""
    what, where, expected = (
        _SERVICE.sub("the settlement service", _OPTION.sub("", text))
        for text in (error.what, _FIELDS.get(error.where, error.where), error.expected)
    )
    is_missing = isinstance(error, NoSuchObject)
    return RequestErrorDetails(what, where, expected, error.actual, hint_for_page(error.hint), is_missing)


def hint_for_page(hint: str) -> str:
    """Return a hint without the sentences that tell the user to run a command or to pass an option."""
    kept = [text for text in re.split(r"(?<=[.;]) ", hint) if not _COMMAND.search(text) and not _OPTION.search(text)]
    text = _SERVICE.sub("the settlement service", " ".join(kept).rstrip(";"))
    return text[:1].upper() + text[1:]
