"""The file ``contacts.json``: the names and addresses on statements, and where each partner's statements are sent.

Source: docs/settle/many-partners.md, "Send the statements".
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final, TypeVar

import msgspec

from ledger.errors import ConfigError, StoreError
from ledger.storage.durable_files import replace_file, store_error_of
from ledger.texts import Setting
from ledgerd.carrier.installation.directory import CONTACTS_FILE, Carrier, locked
from ledgerd.carrier.installation.mail_server import MAIL_ADDRESS

T = TypeVar("T")
RECIPIENTS_MAX: Final = 10


class Contact(msgspec.Struct, frozen=True):
    """A company's details."""

    postal_address: str = ""
    """Its name, address and bank details, as statements show them."""
    email: tuple[str, ...] = ()
    """Who gets the partner's statements. The carrier's own addresses get a copy."""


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


def read_contacts(carrier: Carrier) -> dict[str, Contact]:
    """Return the details of the carrier and its partners, by name. Raises StoreError."""
    return read_by_name(carrier.contacts, Contact)


def save_contacts(carrier: Carrier, changed: Mapping[str, Contact]) -> None:
    """Replace the details of some companies. Raises StoreError."""
    with locked(carrier.invitations_path):
        write_by_name(carrier.contacts, read_contacts(carrier) | dict(changed))


def read_by_name(path: Path, kind: type[T]) -> dict[str, T]:
    """Return the values in a JSON file; none if it does not exist. Raises StoreError."""
    try:
        values = msgspec.json.decode(path.read_bytes(), type=dict[str, object])
        return {name: msgspec.convert(value, kind) for name, value in values.items()}
    except FileNotFoundError:
        return {}
    except OSError as error:
        raise store_error_of(error, path) from None
    except ValueError:
        # Pages and reports show the summary without the path.
        alternative = ", or delete it and enter the company details again" if path.name == CONTACTS_FILE else ""
        hint = f"Restore it from a backup{alternative}"
        raise StoreError(f"the file {path.name} is damaged", where=str(path), hint=hint) from None


def write_by_name(path: Path, values: Mapping[str, object]) -> None:
    """Replace a JSON file, durably. Raises StoreError."""
    try:
        replace_file(path, msgspec.json.encode(values, order="sorted"))
    except OSError as error:
        raise store_error_of(error, path) from None
