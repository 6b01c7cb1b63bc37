"""Lets two carriers find out that both can round a statement to the decimals of its currencies.

Source: docs/spec/protocol.md, "Accounts".
"""

from ledgerd.carrier.settlement.messages.correspondence import Correspondence
from ledgerd.carrier.settlement.messages.encrypted_messages import MessageContents
from ledgerd.carrier.settlement.messages.partner_messages import IsoSupport
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from ledgerd.rating.currencies import has_unusual_places


def _supporters(mail: Correspondence) -> set[str]:
    return {message.sender for _, message, _ in mail.account_messages(IsoSupport)}


def is_iso_agreed(mail: Correspondence) -> bool:
    """Return whether both carriers support ISO 4217 decimals."""
    return len(_supporters(mail)) == 2


def must_announce_iso(own: str, mail: Correspondence) -> bool:
    """Return whether the decimals matter in an account, and we have not announced our support yet."""
    currencies = (currency for offer in mail.offers for currency in mail.currencies_of(offer.offered.terms))
    return not is_iso_agreed(mail) and has_unusual_places(currencies) and own not in _supporters(mail)


def announce_iso(settlement: SettlementClient, partner: str) -> None:
    """Announce our support to a partner, if that is necessary. Raises LedgerError."""
    if must_announce_iso(settlement.member_id, settlement.correspondence(partner)):
        settlement.send_messages(partner, [MessageContents(account=IsoSupport())])
