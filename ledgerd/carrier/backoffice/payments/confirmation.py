"""The route that confirms the books after a restore.

Source: docs/operate/backup.md, "After a restore".
"""

import asyncio
from typing import Final

import msgspec
from aiohttp import web

from ledgerd.backup.books_gap import BooksGap
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Content, Route
from ledgerd.carrier.backoffice.payments.money_routes import author_of
from ledgerd.carrier.billing.books.requests import ShortText
from ledgerd.carrier.installation.activity import ACTOR
from ledgerd.carrier.installation.books_confirmation import confirm_books
from ledgerd.carrier.service.carrier_service import SERVICE


class BooksConfirmation(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """States that everything since the backup was entered again."""

    person: ShortText = ""
    """Who confirms the books, if the token is shared."""


class BooksConfirmed(msgspec.Struct, frozen=True):
    """The result of a confirmation."""

    gap: BooksGap | None
    """The interval that was confirmed; null if none was open."""


async def post_confirmation(request: web.Request) -> BooksConfirmed:
    """Confirm that the books are complete after a restore, so that periods can be closed again."""
    service = request.app[SERVICE]
    bearer = service.tokens.require(request, "settle")
    confirmation = await read_json(request, BooksConfirmation)
    ACTOR.set(author_of(bearer.name, confirmation.person).actor)
    return BooksConfirmed(await asyncio.to_thread(confirm_books, service.carrier))


CONFIRMATION_ROUTE: Final = Route(
    "POST",
    "/v1/books/confirmation",
    post_confirmation,
    "postBooksConfirmation",
    "Confirm the books after a restore",
    body=Content(BooksConfirmation, example={"person": "Ana"}),
    roles=["settle"],
    errors=[503],
)
