"""Passes the link keys of agreements to a partner that has lost them. Both carriers have the same ones.

The file is encrypted with a key that only the two mailbox keys on the chain yield, so only the partner can read it, and
nobody else can have written it. It does not go on the chain, where the keys could never be deleted.

Source: docs/operate/backup.md, "Missing link keys".
"""

import secrets
from typing import Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ledger.errors import ConfigError
from ledger.partner_references import SECRET_BYTES, ReferenceSecret, move_secrets_forward
from ledger.texts import Command, Text
from ledgerd.carrier.billing.link_keys import NONCE_BYTES
from ledgerd.carrier.settlement.agreements.reference_key_deletion import reference_keys_deleted_before
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from ledgerd.records.vault.key_files import derive_key

HEAD: Final = b"ledgerd link keys 1\n"
LAST_DAY: Final = 47_481
"""The end of 2099, as for all days on the chain."""


def export_link_keys(settlement: SettlementClient, partner: str) -> tuple[bytes, list[int]]:
    """Return a file with the link keys shared with a partner, and the numbers of their agreements.

    Raises ConfigError, ApiFault.
    """
    links = [link for link in settlement.key_store.read_reference_keys() if link.member_id == partner]
    if not links:
        raise ConfigError(f"there are no link keys for {partner}", where=str(settlement.key_store.links))
    nonce = secrets.token_bytes(NONCE_BYTES)
    cipher = _cipher(settlement, sender=settlement.member_id, recipient=partner)
    sealed = nonce + cipher.encrypt(nonce, msgspec.msgpack.encode(links), HEAD)
    return HEAD + sealed.hex().encode() + b"\n", sorted(link.number for link in links)


def import_link_keys(settlement: SettlementClient, partner: str, data: bytes, *, where: str) -> list[int]:
    """Add the missing link keys from a partner's file; return the numbers of their agreements.

    Keys that we have, or have deleted on purpose, are left as they are. Raises ConfigError, ApiFault.
    """
    cipher = _cipher(settlement, sender=partner, recipient=settlement.member_id)
    try:
        sealed = bytes.fromhex(data.partition(b"\n")[2].decode("ascii"))
        plain = cipher.decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], HEAD)
        theirs = msgspec.msgpack.decode(plain, type=list[ReferenceSecret])
    except InvalidTag, ValueError, msgspec.DecodeError:
        what = f"the file is damaged, or {partner} did not export it for you on this chain"
        raise ConfigError(what, where=where, hint=f"Ask {partner} to export the keys again") from None
    entry = settlement.agreement_with(partner)
    if entry is None or not all(_is_plausible(link, entry.number) for link in theirs):
        raise ConfigError("the file contains keys for an agreement that is not on this node's chain", where=where)
    deleted_before = reference_keys_deleted_before(settlement.correspondence(partner), settlement.member_id)
    store = settlement.key_store
    with store.changing:
        links = store.read_reference_keys()
        known = {link.number for link in links if link.member_id == partner}
        new = [msgspec.structs.replace(link, member_id=partner) for link in theirs if link.number not in known]
        new = move_secrets_forward(new, deleted_before)
        store.write_reference_keys([*links, *new])
    return sorted(link.number for link in new)


def _is_plausible(link: ReferenceSecret, last_number: int) -> bool:
    days = (link.day, link.last_day or 0)
    return (
        1 <= link.number <= last_number
        and len(link.secret) == SECRET_BYTES
        and all(0 <= day <= LAST_DAY for day in days)
    )


def _cipher(settlement: SettlementClient, *, sender: str, recipient: str) -> AESGCM:
    partner = recipient if sender == settlement.member_id else sender
    ours = settlement.mailbox_key_of(settlement.member_id)
    theirs = settlement.mailbox_key_of(partner)
    key = next((key for key in settlement.key_store.mailboxes if key.public_key == ours), None)
    if key is None:
        hint = Text(
            "Publish a new one with ",
            Command("ledgerctl agreement mailbox"),
            ", and then have the keys exported",
            otherwise="Ask your operator to publish a new one",
        )
        raise ConfigError("your mailbox key is missing", hint=hint)
    if theirs is None:
        raise ConfigError(f"{partner} has not published a mailbox key")
    return AESGCM(
        derive_key(key.exchange(theirs), f"link keys/{settlement.signer.chain_id.hex()}/{sender}/{recipient}")
    )
