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
    """Convert an error for a page: options become names of form fields, and advice to run a command is dropped."""
    sentences = re.split(r"(?<=[.;]) ", error.hint)
    hint = " ".join(text for text in sentences if not _COMMAND.search(text) and not _OPTION.search(text)).rstrip(";")
    what, where, expected, hint = (
        _SERVICE.sub("the settlement service", _OPTION.sub("", text))
        for text in (error.what, _FIELDS.get(error.where, error.where), error.expected, hint)
    )
    hint = hint[:1].upper() + hint[1:]
    return RequestErrorDetails(what, where, expected, error.actual, hint, isinstance(error, NoSuchObject))
