"""The routes for the details of the carrier and its partners.

Source: docs/settle/closing.md, "4. Send the statements".
"""

import asyncio
from typing import Final

import msgspec
from aiohttp import web

from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Content, Parameter, Route
from ledgerd.base.runtime.fonts import warn_of_missing_font
from ledgerd.base.schemas.types import MemberName
from ledgerd.carrier.backoffice.payments.money_routes import check_partner
from ledgerd.carrier.billing.statements.files.balance_pdf import normalize_name_and_address
from ledgerd.carrier.installation.activity import record_activity
from ledgerd.carrier.installation.contacts import Contact, parse_recipients, read_company_details, save_contacts
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.service.carrier_service import SERVICE
from ledgerd.carrier.service.json_requests import as_invalid_input


class Contacts(msgspec.Struct, frozen=True):
    """The details of the carrier and of its partners."""

    own: Contact
    partners: dict[str, Contact]
    changed: list[str] = []
    """The companies whose details were changed outside ledgerd. They are not used until they are saved again."""
    warnings: list[str] = []
    """After a change, set if no font has the letters of the new details."""


class ContactChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A company's new details."""

    postal_address: str = ""
    """Its name, address and bank details, on several lines."""
    email: str = ""
    """Addresses, separated by commas."""


async def get_contacts(request: web.Request) -> Contacts:
    """Return the details of all companies that have any."""
    service = request.app[SERVICE]
    service.tokens.require(request, "settle-read")
    details = await asyncio.to_thread(read_company_details, service.carrier.path)
    own = service.carrier.name
    partners = {name: details.unchecked(name) for name in details.stored if name != own}
    return Contacts(details.unchecked(own), partners, details.list_changed())


async def put_contact(request: web.Request) -> Contacts:
    """Replace the details of the carrier or of a partner."""
    service = request.app[SERVICE]
    name = request.match_info["member"]
    service.tokens.require(request, "settle")
    asked = await read_json(request, ContactChange)
    if name != service.carrier.name:
        check_partner(request, name)
    with as_invalid_input():
        contact = Contact(normalize_name_and_address(asked.postal_address).strip(), parse_recipients(asked.email))
    await asyncio.to_thread(_save, service.carrier, name, contact)
    warnings = await asyncio.to_thread(warn_of_missing_font, contact.postal_address)
    return msgspec.structs.replace(await get_contacts(request), warnings=warnings)


def _save(carrier: Carrier, name: str, contact: Contact) -> None:
    details = read_company_details(carrier.path)
    if details.unchecked(name) != contact or details.is_changed(name):
        save_contacts(carrier, {name: contact})
        record_activity(carrier, "books", "Changed the company details", "" if name == carrier.name else name)


CONTACT_ROUTES: Final = (
    Route(
        "GET",
        "/v1/contacts",
        get_contacts,
        "getContacts",
        "List the company details for statements",
        roles=["settle-read"],
    ),
    Route(
        "PUT",
        "/v1/contacts/{member}",
        put_contact,
        "putContact",
        "Set a company's details",
        parameters=[Parameter("member", MemberName, "A partner, or the carrier itself.")],
        body=Content(ContactChange, example={"postal_address": "Beta Ltd\nLondon", "email": "billing@example.net"}),
        roles=["settle"],
        errors=[404],
    ),
)
