"""Makes agreements with other members, exchanges encrypted messages with them, and submits statements and disputes.

Source: docs/settle/partners.md, "Agree with a partner".
"""

import copy
from collections.abc import Sequence
from typing import Any, Self

import msgspec

from ledger.errors import ConfigError
from ledger.partner_references import ORIGIN_SINCE
from ledger.state.agreements import AcceptedOffer, Agreement, Mailbox, Offer, pair_of, signed_offer
from ledger.state.disputes import DisputeStep
from ledger.state_entries import (
    AgreementEntry,
    DisputeEntry,
    DisputeRules,
    DisputeState,
    MemberEntry,
    ProtocolEntry,
)
from ledger.texts import Command, Setting, Text
from ledger.transaction import Kind
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime import clock
from ledgerd.carrier.billing.formats.account_parts import BillingTerms
from ledgerd.carrier.billing.formats.price_lists import PriceConditions, PriceRow, price_list_digest
from ledgerd.carrier.settlement.messages.agreement_terms import Terms, terms_digest
from ledgerd.carrier.settlement.messages.chain_account_log import NOT_FOUND, ChainAccountLog
from ledgerd.carrier.settlement.messages.correspondence import (
    Correspondence,
    lacks_price_lists,
    offer_problem,
)
from ledgerd.carrier.settlement.messages.encrypted_messages import (
    MessageContents,
    OfferWithTerms,
    split_price_list,
)
from ledgerd.carrier.settlement.messages.partner_messages import ProductDecks
from ledgerd.governance.governance import TransactionSubmitter
from ledgerd.rating.periods import Calendar
from ledgerd.remote.api_client import ApiFault


class SettlementClient(ChainAccountLog):
    """Also makes agreements and submits disputes for one member."""

    def with_signer(self, signer: TransactionSubmitter) -> Self:
        """Return a client that signs agreements with ``signer``, and shares everything else with this one."""
        client = copy.copy(self)
        client.signer = signer
        return client

    def has_mailbox(self, member_id: str) -> bool:
        """Return whether a member has published a key for encrypted messages."""
        return self.mailbox_key_of(member_id) is not None

    def publish_mailbox_key(self) -> bool:
        """Publish a key with which other members can encrypt messages to this member.

        Returns False if such a key is already published, and we have its private key.
        """
        present = self.mailbox_key_of(self.member_id)
        keys = self.key_store.mailboxes
        if any(key.public_key == present for key in keys):
            return False
        # Use a key whose publication failed earlier.
        key = keys[-1] if keys and present is None else self.key_store.create_mailbox_key()
        self.submit_transaction(self.signer, Kind.MAILBOX, Mailbox(key.public_key))
        return True

    def offer_agreement(
        self,
        partner: str,
        terms: Terms,
        price_lists: Sequence[tuple[Sequence[PriceRow], PriceConditions | None]],
        *,
        first_day: int,
        days: int,
        disputes: DisputeRules,
        billing: BillingTerms | None = None,
        products: ProductDecks | None = None,
    ) -> Offer:
        """Offer an agreement to a member: send the price lists with their conditions, and then the offer.

        first_day: of the agreement. days: how long the offer is valid. billing: for terms of version 2.
        products: for terms of version 3. Raises ConfigError, ApiFault.
        """
        self.check_member(partner)
        if any(conditions is not None for _, conditions in price_lists):
            self._check_chain_supports_origins()
        self.publish_mailbox_key()
        address = self.require_mailbox_key(partner)
        entry = self.update_reference_keys_with(partner)
        self._hand_over(partner, first_day, billing)
        key = self.key_store.create_agreement_key(partner)
        expires_ms = clock.now_ms() + days * DAY_MS
        number = entry.number + 1 if entry is not None else 1
        offer = Offer(number, first_day, terms_digest(terms), key.public_key, expires_ms, disputes)
        member: MemberEntry | None = self.state_entry(f"member/{partner}", MemberEntry)
        cleared_height = member.cleared_height if member is not None else 0
        signed = signed_offer(self.signer.chain_id, self.member_id, partner, offer, cleared_height=cleared_height)
        consent = self.signer.sign_value("agreement", signed)
        parts = [
            part
            for rows, conditions in price_lists
            for part in split_price_list(rows, price_list_digest(rows, conditions).digest, conditions)
        ]
        parts += [MessageContents(account=message) for message in (billing, products) if message is not None]
        self.send_encrypted(partner, address, [*parts, MessageContents(offered=OfferWithTerms(offer, consent, terms))])
        return offer

    def _hand_over(self, partner: str, first_day: int, billing: BillingTerms | None) -> None:
        """Have the service end any account based on our records alone where an agreement begins. Raises ApiFault."""
        from_ms = Calendar(((first_day, "UTC" if billing is None else billing.start_zone),)).start_ms(first_day)
        body = msgspec.json.encode({"partner": partner, "from_ms": from_ms})
        try:
            self.signer.clients[0].post("/v1/reconciliation/handover", body, content_type="application/json")
        except ApiFault as error:
            # A standalone node has no such accounts.
            if error.status != NOT_FOUND:
                raise

    def _check_chain_supports_origins(self) -> None:
        """Raise ConfigError if records cannot have the caller's origin in the chain's present protocol version."""
        protocol: ProtocolEntry | None = self.state_entry("protocol", ProtocolEntry)
        version = 1 if protocol is None else protocol.version
        if version < ORIGIN_SINCE:
            raise ConfigError(
                "conditional rates require a newer protocol version",
                where=Setting("prices"),
                expected=f"version {ORIGIN_SINCE}",
                actual=version,
                hint=Text("The members can upgrade the protocol", Text(" with ", Command("ledgerctl upgrade"))),
            )

    def find_open_offer(self, partner: str, terms: str, mail: Correspondence) -> OfferWithTerms:
        """Return a member's offer that can still be answered. Raises ConfigError.

        terms: the first digits of the digest of its terms.
        """
        entry = self.update_reference_keys_with(partner)
        now_ms = clock.now_ms()
        number = entry.number + 1 if entry is not None else 1
        standing = [
            received.offered
            for received in mail.offers
            if received.sender == partner
            and received.offered.offer.number == number
            and received.offered.offer.expires_ms > now_ms
            and not any(step.step == "decline" for _, step in mail.steps_on(received))
        ]
        chosen = [one for one in standing if one.offer.terms.hex().startswith(terms.lower())]
        if not chosen or len(terms) < 8:
            names = ", ".join(one.offer.terms.hex()[:16] for one in standing)
            hint = (
                Text(
                    "Run ",
                    Command("ledgerctl agreement show"),
                    " to list the offers",
                    otherwise="The Agreements page lists the offers",
                )
                if standing
                else f"Ask {partner} for a new offer"
            )
            raise ConfigError(
                "there is no such offer",
                where=Setting("terms", option="TERMS"),
                expected=names,
                actual=terms,
                hint=hint,
            )
        return chosen[-1]

    def accept_offer(self, partner: str, terms: str) -> AgreementEntry:
        """Accept a member's offer. terms: the first digits of the digest of its terms. Raises ConfigError."""
        mail = self.correspondence(partner)
        offered = self.find_open_offer(partner, terms, mail)
        if problem := offer_problem(offered, mail):
            hint = "Retry in a minute" if lacks_price_lists(offered.terms, mail) else "Ask for a new offer"
            raise ConfigError(problem, where=partner, hint=hint)
        self._hand_over(partner, offered.offer.first_day, mail.billing_of(offered.terms))
        key = self.key_store.create_agreement_key(partner)
        self.submit_transaction(
            self.signer,
            Kind.AGREEMENT,
            Agreement(partner, AcceptedOffer(offered.offer, offered.consent, key.public_key)),
        )
        made = self.update_reference_keys_with(partner)
        assert made is not None
        return made

    def end_agreement(self, partner: str) -> AgreementEntry:
        """End the agreement with a member today. Raises ConfigError if there is none."""
        entry = self.update_reference_keys_with(partner)
        if entry is None or entry.last_day is not None:
            self.check_member(partner)
            raise ConfigError("there is no agreement with this member", where=partner, hint="No action is needed")
        self.submit_transaction(self.signer, Kind.AGREEMENT, Agreement(partner, None))
        ended = self.update_reference_keys_with(partner)
        assert ended is not None
        return ended

    def submit_dispute_step(self, payload: DisputeStep) -> bytes:
        """Submit a step in a dispute; return its transaction id once it is final."""
        return self.submit_transaction(self.submit_signer, Kind.DISPUTE, payload)

    def disputes_with(self, partner: str) -> list[DisputeState]:
        """Return the disputes with a member from the chain."""
        key = "/".join(("dispute", *pair_of(self.member_id, partner)))
        entry: DisputeEntry | None = self.state_entry(key, DisputeEntry)
        return [] if entry is None else entry.disputes

    def dispute_steps_with(self, partner: str) -> list[dict[str, Any]]:
        """Return all steps in disputes with a member, the earliest first."""
        steps = self.read_pages("/v1/disputes", "steps")
        return [step for step in steps if partner in (step["sender"], step["addressee"])]
