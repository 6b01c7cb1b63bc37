"""The file ``contacts.json``: the names and addresses on statements, and where each partner's statements are sent.

Changed bank details are the usual way to divert a payment, so the books have a keyed digest of each company's details.
The file repeats it, because the file may be ahead of the books: it is written first, and a backup reads it last.

Source: docs/spec/carrier-checkpoints.md, "Company details".
"""

import hmac
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import msgspec

from ledger.errors import ConfigError, StoreDamaged, StoreError
from ledger.storage.durable_files import is_present, read_if_present, store_file
from ledger.texts import Setting
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.carrier.installation.activity import present_actor
from ledgerd.carrier.installation.books_log import LogContents, LogEntry, make_entry, open_books_log
from ledgerd.carrier.installation.directory import CONTACTS_FILE, Carrier
from ledgerd.carrier.installation.mail_server import MAIL_ADDRESS
from ledgerd.records.vault.key_files import derive_key

RECIPIENTS_MAX: Final = 10
CHANGED_HINT: Final = "Check them on the Company details page, and save them again"


class Contact(msgspec.Struct, frozen=True):
    """A company's details."""

    postal_address: str = ""
    """Its name, address and bank details, as statements show them."""
    email: tuple[str, ...] = ()
    """Who gets the partner's statements. The carrier's own addresses get a copy."""


class ContactDigest(msgspec.Struct, frozen=True):
    """Shows that a user has entered one version of a company's details."""

    revision: int = 0
    digest: str = ""


class StoredContact(Contact, frozen=True):
    """A company's details in the file. They have no digest until the books have one."""

    entered: ContactDigest = ContactDigest()


@dataclass(frozen=True)
class CompanyDetails:
    """The file, and the latest digests in the books, both by name. secret: the carrier's."""

    stored: Mapping[str, StoredContact]
    recorded: Mapping[str, ContactDigest]
    secret: bytes

    def unchecked(self, name: str) -> Contact:
        """Return a company's details as the file has them."""
        stored = self.stored.get(name, Contact())
        return Contact(stored.postal_address, stored.email)

    def of(self, name: str) -> Contact:
        """Return a company's details. Raises StoreError unless a user has entered them."""
        if self.is_changed(name):
            what = f"the company details of {name} were changed outside ledgerd"
            raise StoreError(what, where=CONTACTS_FILE, hint=CHANGED_HINT)
        return self.unchecked(name)

    def is_changed(self, name: str) -> bool:
        """Return whether details were edited, added, removed or put back to an earlier version."""
        if not (latest := self.find_latest(name)).revision:
            return bool(self.recorded) and self.unchecked(name) != Contact()
        return latest != self.make_digest(name, self.unchecked(name), latest.revision)

    def list_changed(self) -> list[str]:
        """Return the companies whose details no user has entered."""
        return sorted(filter(self.is_changed, {*self.stored, *self.recorded}))

    def find_latest(self, name: str) -> ContactDigest:
        """Return the digest in the books, unless the file has a later one."""
        digests = self.recorded.get(name, ContactDigest()), self.stored.get(name, StoredContact()).entered
        return max(digests, key=lambda each: each.revision)

    def make_digest(self, name: str, contact: Contact, revision: int) -> ContactDigest:
        """Return the digest of one version."""
        data = msgspec.json.encode([name, revision, contact.postal_address, contact.email])
        return ContactDigest(revision, hmac.digest(derive_key(self.secret, "contacts"), data, "sha256").hex())


def parse_recipients(text: str) -> tuple[str, ...]:
    """Return the e-mail addresses in a text. Raises ConfigError."""
    addresses = tuple(dict.fromkeys(re.findall(r"[^\s,;]+", text)))
    for address in addresses:
        if not MAIL_ADDRESS.fullmatch(address):
            expected = "e.g. billing@example.net"
            raise ConfigError("invalid e-mail address", where=Setting("email"), expected=expected, actual=address[:80])
    if len(addresses) > RECIPIENTS_MAX:
        raise ConfigError("too many e-mail addresses", where=Setting("email"), expected=f"at most {RECIPIENTS_MAX}")
    return addresses


def read_company_details(home: Path) -> CompanyDetails:
    """Return the details of the carrier and its partners. home: the carrier's directory. Raises LedgerError."""
    # The books are read first, so that they are never ahead. Their own damage is reported elsewhere.
    books = LogContents()
    with suppress(StoreDamaged):
        books = open_books_log(home).read()
    return _read_details(home, books)


def _read_details(home: Path, books: LogContents) -> CompanyDetails:
    recorded = {entry.partner: entry.decode(ContactDigest) for entry in books.entries if entry.kind == "contact"}
    stored = read_by_name(home / CONTACTS_FILE, StoredContact)
    return CompanyDetails(stored, recorded, read_secret(home / "secret") if stored or recorded else b"")


def read_contacts(carrier: Carrier) -> dict[str, Contact]:
    """Return the details that users have entered, by name. Raises LedgerError."""
    details = read_company_details(carrier.path)
    return {name: details.unchecked(name) for name in details.stored if not details.is_changed(name)}


def save_contacts(carrier: Carrier, changed: Mapping[str, Contact]) -> None:
    """Replace the details of some companies. If the books have no digests yet, add all. Raises LedgerError."""

    def write(books: LogContents) -> list[LogEntry]:
        details = replace(_read_details(carrier.path, books), secret=read_secret(carrier.secret))
        earlier = {} if details.recorded else read_contacts(carrier)
        stored = dict(details.stored)
        entries = []
        for name, contact in {**earlier, **changed}.items():
            digest = details.make_digest(name, contact, details.find_latest(name).revision + 1)
            stored[name] = StoredContact(contact.postal_address, contact.email, digest)
            entries.append(make_entry("contact", digest, actor=present_actor(), time_ms=now_ms(), partner=name))
        if entries:
            write_by_name(carrier.contacts, stored)
        return entries

    if changed or is_present(carrier.contacts):
        open_books_log(carrier.path).append(write)


def read_by_name[T](path: Path, kind: type[T]) -> dict[str, T]:
    """Return the values in a JSON file; none if it does not exist. Raises StoreError."""
    data = read_if_present(path)
    try:
        values = {} if data is None else msgspec.json.decode(data, type=dict[str, object])
        return {name: msgspec.convert(value, kind) for name, value in values.items()}
    except ValueError:
        # Pages and reports show the summary without the path.
        alternative = ", or delete it and enter the company details again" if path.name == CONTACTS_FILE else ""
        hint = f"Restore it from a backup{alternative}"
        raise StoreError(f"the file {path.name} is damaged", where=str(path), hint=hint) from None


def write_by_name(path: Path, values: Mapping[str, object]) -> None:
    """Replace a JSON file, durably. Raises StoreError."""
    store_file(path, msgspec.json.encode(values, order="sorted"))
