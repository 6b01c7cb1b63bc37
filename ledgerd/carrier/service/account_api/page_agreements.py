"""Answers the requests of the pages on which users propose, review, accept and decline agreements.

Source: docs/settle/partners.md, "Agree with a partner".
"""

import os
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

import msgspec

from ledger.crypto import key_id_of
from ledger.errors import ConfigError, LedgerError
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.base.runtime.keys.protected_files import is_encrypted_file
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.service.account_api.page_errors import NoSuchObject
from ledgerd.carrier.service.account_api.page_requests import BrowserKey, WebPageRequest
from ledgerd.carrier.service.account_api.page_responses import MessageToSign
from ledgerd.carrier.service.account_api.page_signing import uploaded_file
from ledgerd.carrier.settlement.agreements.browser_key import BrowserSubmitter, SignatureRelay
from ledgerd.carrier.settlement.agreements.offers import decline_offer, record_step
from ledgerd.carrier.settlement.agreements.proposal import draft_offer, send_offer
from ledgerd.carrier.settlement.agreements.views import (
    OfferDetails,
    PartnerAgreements,
    describe_draft,
    describe_offer,
    export_deck,
    list_agreements,
)
from ledgerd.carrier.settlement.messages.held_calls import oldest_held_ms
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from ledgerd.carrier.settlement.statements.shared_accounts import Accounts, SharedAccounts, require_shared
from ledgerd.governance.governance import TransactionSubmitter


class Agreements(msgspec.Struct, frozen=True):
    """The agreements and offers with all other members of the chain."""

    partners: list[PartnerAgreements]
    has_mailbox: bool
    """Whether partners can send you offers."""
    has_key: bool
    """Whether the service can read the governance key. If not, requests that need it must set ``browser_key``."""


class AgreementPages:
    """Reads and signs agreements for ``PageService``.

    Attributes:
        readers, signers: the function that answers each view.
    """

    def __init__(self, settlement: Accounts, govern_key: Path | None) -> None:
        """govern_key: read only when something is signed, so it may be offline at other times."""
        self._settlement = settlement
        self._govern_key = govern_key
        self._relay = SignatureRelay()
        self.readers: dict[str, Callable[[WebPageRequest], object]] = {
            "agreements": lambda request: self._list(request.partner),
            "offer": lambda request: self._describe(request.partner, request.subject),
            "signature": self._exchange_signature,
        }
        self.signers: dict[str, Callable[[WebPageRequest], object]] = {
            "propose": self._propose,
            "offer-step": self._answer,
            "mailbox": self._open_mailbox,
        }

    def export_deck(self, request: WebPageRequest) -> bytes:
        """Return a rate deck of an offer as CSV. Raises NoSuchObject."""
        deck = export_deck(self._settlement, request.partner, request.subject, *request.names[:2])
        if deck is None:
            raise NoSuchObject("rate deck not found")
        return deck

    def _has_key(self) -> bool:
        """Return whether the service can sign with the governance key; it never has that key's passphrase."""
        key = self._govern_key
        return key is not None and os.access(key, os.R_OK) and not is_encrypted_file(key)

    def _list(self, partner: str = "") -> Agreements:
        settlement = self._settlement
        agreements = list_agreements(settlement, [partner] if partner else None)
        # Own accounts need none.
        has_mailbox = not isinstance(settlement, SharedAccounts) or settlement.has_mailbox(settlement.member_id)
        return Agreements(agreements, has_mailbox, self._has_key())

    def _describe(self, partner: str, offer_id: str) -> OfferDetails:
        details = describe_offer(self._settlement, partner, offer_id)
        if details is None:
            raise NoSuchObject("offer not found")
        return details

    def _exchange_signature(self, request: WebPageRequest) -> MessageToSign:
        assert request.signature is not None
        return MessageToSign(message=self._relay.exchange(request.signature.session, request.signature.signature))

    def _propose(self, request: WebPageRequest) -> OfferDetails:
        offer = request.offer
        assert offer is not None
        settlement = require_shared(self._settlement, offer.partner)
        settlement.check_member(offer.partner)
        with ExitStack() as files:
            ours, theirs = (
                None if upload is None else files.enter_context(uploaded_file(upload))
                for upload in (offer.prices, offer.their_prices)
            )
            our_products, their_products = (
                {product: files.enter_context(uploaded_file(upload)) for product, upload in uploads.items()}
                for uploads in (offer.product_prices, offer.their_product_prices)
            )
            held_since_ms = oldest_held_ms(settlement, offer.partner)
            draft = draft_offer(
                settlement.member_id,
                offer.partner,
                offer.terms,
                prices=ours,
                their_prices=theirs,
                held_since_ms=held_since_ms,
                product_prices=our_products,
                their_product_prices=their_products,
            )
        if offer.is_preview:
            return describe_draft(settlement, draft)
        terms = send_offer(self._governing(offer.browser_key), draft).terms
        _log_step("propose", offer.partner, request.actor)
        # The offer is final. Failing now would make the user send it twice.
        with suppress(LedgerError):
            record_step(settlement, offer.partner, terms, "propose", actor=request.actor)
        return self._describe(offer.partner, terms.hex())

    def _answer(self, request: WebPageRequest) -> OfferDetails:
        answer = request.offer_step
        partner = request.partner
        offer_id = request.subject
        assert answer is not None
        settlement = require_shared(self._settlement, partner)
        state = self._describe(partner, offer_id).offer.state
        if state != ("agreed" if answer.step == "end" else "open"):
            raise ConfigError("the state of this offer has changed", actual=state, hint="Reload the page")
        if answer.step == "decline":
            decline_offer(settlement, partner, offer_id, comment=answer.words, actor=request.actor)
        elif answer.step == "end":
            self._governing(answer.browser_key).end_agreement(partner)
        else:
            entry = self._governing(answer.browser_key).accept_offer(partner, offer_id)
            with suppress(LedgerError):
                record_step(settlement, partner, entry.terms, "accept", actor=request.actor)
        _log_step(answer.step, partner, request.actor)
        return self._describe(partner, offer_id)

    def _open_mailbox(self, request: WebPageRequest) -> Agreements:
        assert request.mailbox is not None
        self._governing(request.mailbox.browser_key).publish_mailbox_key()
        return self._list()

    def _governing(self, browser_key: BrowserKey | None) -> SettlementClient:
        """Return a client that signs with the governance key. Raises ConfigError if it is missing or not ours."""
        settlement = require_shared(self._settlement)
        base = settlement.submit_signer
        signer: TransactionSubmitter
        if browser_key is not None:
            key_id = key_id_of(browser_key.public_key)
            signer = BrowserSubmitter(base, self._relay, browser_key.session, browser_key.public_key)
        elif self._govern_key is not None and self._has_key():
            key = read_key(self._govern_key, is_dev=True)
            key_id = key.key_id
            signer = TransactionSubmitter(base.clients, key, member_id=base.member_id)
        elif self._govern_key is not None and is_encrypted_file(self._govern_key):
            hint = "Ask your operator to sign this step on the command line"
            raise ConfigError("the governance key is protected by a passphrase", hint=hint)
        else:
            raise ConfigError("the governance key is offline", hint="Reload the page, and select the key file")
        if not any(
            (known["key_id"], known["member_id"], known["standing"]) == (key_id.hex(), base.member_id, "active")
            and "govern" in known["roles"]
            for known in base.get("/v1/keys")["keys"]
        ):
            raise ConfigError(f"this is not an active governance key of {base.member_id}")
        return settlement.with_signer(signer)


def _log_step(step: str, partner: str, actor: str) -> None:
    get_log("ledger-settle").info("agreement step submitted from explorer", step=step, partner=partner, actor=actor)
