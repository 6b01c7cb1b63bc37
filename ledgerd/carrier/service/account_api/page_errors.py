"""Converts errors for the API and its pages, whose users have request fields instead of commands and options."""

from collections.abc import Iterator

import msgspec

from ledger.errors import LedgerError
from ledger.texts import Setting, Text
from ledgerd.base.http.errors import hint_parts
from ledgerd.carrier.billing.statements.refusals import Obstructed
from ledgerd.carrier.service.account_api.page_requests import RequestErrorDetails, WebPageRequest


class NoSuchObject(LedgerError):
    """The call, task or notice that a request names does not exist."""


def make_error_details(error: LedgerError, fields: frozenset[str]) -> RequestErrorDetails:
    """Return an error for a response. fields: those of the request; advice on other settings is left out."""
    # An error about an uploaded file has a field, and a place in the file.
    has_place = error.setting is not None and error.where not in {"", str(error.setting)}
    return RequestErrorDetails(
        what=f"{error.where}: {error.what}" if has_place else error.what,
        where=error.setting.name if error.setting else error.where,
        expected=error.expected,
        actual=error.actual,
        hint=error.hint_text.plain(),
        is_missing=isinstance(error, NoSuchObject),
        reason=error.reason if error.setting else None,
        hint_parts=hint_parts(_hint_of(error).without_terminal(lambda setting: setting.name in fields)),
    )


def _hint_of(error: LedgerError) -> Text:
    """Return the hint, with the field that accepts lost numbers. No preview has that obstacle, so a page needs this."""
    if isinstance(error, Obstructed) and (first := error.obstacles[0]).code == "damaged" and first.accept:
        return Text(error.hint_text, Text(" or with ", Setting(first.accept, first.value)))
    return error.hint_text


def body_fields(request: WebPageRequest) -> frozenset[str]:
    """Return the names of the fields that a user can set in the body of a request."""
    bodies = (request.claim, request.step, request.balance, request.correction, request.note, request.note_step)
    bodies_of_agreements = (request.rates, request.offer, request.offer_step)
    return frozenset(name for body in (*bodies, *bodies_of_agreements) for name in _field_names(body))


def _field_names(body: object) -> Iterator[str]:
    for name in body.__struct_fields__ if isinstance(body, msgspec.Struct) else ():
        yield name
        yield from _field_names(getattr(body, name))
