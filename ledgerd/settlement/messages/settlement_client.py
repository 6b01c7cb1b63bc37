"""Makes agreements with other members, exchanges encrypted messages with them, and submits statements and disputes.

Source: docs/settle/partners.md, "Agree with a partner".
"""

from __future__ import annotations

import copy
import secrets
import time
from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from ledger.codec import decode, encode
from ledger.errors import ConfigError, EncodingError, LedgerError
from ledger.partner_references import ORIGIN_SINCE
from ledger.readable_json import from_readable
from ledger.state.agreements import AcceptedOffer, Agreement, EncryptedMessage, Mailbox, Offer, pair_of, signed_offer
from ledger.state.disputes import DisputeStep
from ledger.state.statements import StatementDigest
from ledger.state_entries import (
    AgreementEntry,
    DisputeEntry,
    DisputeRules,
    DisputeState,
    MailboxEntry,
    MemberEntry,
    PeriodStatementDigests,
    ProtocolEntry,
    StatementEntry,
)
from ledger.storage.durable_files import replace_file
from ledger.texts import Command, Setting, Text
from ledger.transaction import Kind, tx_id_of
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.rating.periods import DAYS_MAX, Calendar
from ledgerd.rating.schedule.rates import Upload
from ledgerd.rating.schedule.store import Schedule
from ledgerd.remote.api_client import ApiFault
from ledgerd.remote.governance import TransactionSubmitter, not_final_error
from ledgerd.settlement.messages.account_messages import (
    BillingTerms,
    OfferStep,
    ProductDeck,
    ProductDecks,
    StatementDetails,
    billing_digest,
    products_salt,
    statement_salt,
)
from ledgerd.settlement.messages.balance import is_consistent
from ledgerd.settlement.messages.encrypted_messages import (
    ConditionalPrices,
    MessageContents,
    OfferWithTerms,
    PriceListPart,
    StatementWithSecret,
    decrypt_message,
    make_message,
    recover_message_key,
    split_price_list,
)
from ledgerd.settlement.messages.key_store import KeyStore, lock_directory
from ledgerd.settlement.messages.own_journal import OwnJournal
from ledgerd.settlement.messages.statement import statement_digest
from ledgerd.settlement.messages.terms import (
    PriceConditions,
    PriceRow,
    Terms,
    price_list_digest,
    terms_digest,
)

LIFETIME_MS: Final = HOUR_MS
"""Time after which a transaction that is in no block expires."""
TIMEOUT_S: Final = 120
"""Time to wait until a transaction is final."""
NOT_FOUND: Final = 404
T = TypeVar("T")


class ReceivedOffer(NamedTuple):
    """An offer of an agreement, with its sender and the height of the block with its message."""

    sender: str
    height: int
    offered: OfferWithTerms


class ReceivedMessage(NamedTuple):
    """A message, with its sender and the height of its block."""

    sender: str
    height: int
    contents: MessageContents
    time_ms: int = 0
    """Time of the block that contains the message; 0 if the node does not report it."""


@dataclass(frozen=True, slots=True)
class Correspondence:
    """The decrypted messages between two members.

    Attributes:
        offers: offers of agreements, the earliest first.
        prices: complete price lists, by digest.
        unread: number of messages that cannot be decrypted or have unknown contents.
        statements: statements by digest.
        others: all other messages by id, the earliest first: about disputes, calls of statements, or deleted keys.
        conditions: conditions of the price lists that have some, by digest of the list.
        details: the lines of statements, by digest of the statement; release 1.0.0 sends none.
        statement_messages: the first message with each statement, by digest.
        is_own_records: whether the partner is not a member, so that all messages are notes of our own.
        schedule: the rates of such an account.
        rate_steps: the uploads that changed them or were undone, each with the block from which that counts.
    """

    offers: list[ReceivedOffer]
    prices: dict[bytes, list[PriceRow]]
    unread: int
    statements: dict[bytes, StatementWithSecret] = field(default_factory=dict)
    others: dict[bytes, ReceivedMessage] = field(default_factory=dict)
    conditions: dict[bytes, PriceConditions] = field(default_factory=dict)
    details: dict[bytes, StatementDetails] = field(default_factory=dict)
    statement_messages: dict[bytes, ReceivedMessage] = field(default_factory=dict)
    is_own_records: bool = False
    schedule: Schedule | None = None
    rate_steps: Sequence[tuple[int, Upload]] = ()

    def account_messages(self, kind: type[T]) -> Iterator[tuple[bytes, ReceivedMessage, T]]:
        """Yield the messages of one kind about the account, each with its id and contents, the earliest first."""
        for tx_id, message in self.others.items():
            if isinstance(message.contents.account, kind):
                yield tx_id, message, message.contents.account

    def steps_on(self, received: ReceivedOffer) -> list[tuple[str, OfferStep]]:
        """Return the steps on an offer, each with its sender. Only the recipient of an offer can answer it."""
        return [
            (message.sender, step)
            for _, message, step in self.account_messages(OfferStep)
            if step.terms == received.offered.offer.terms
            and (message.sender == received.sender) == (step.step == "propose")
        ]

    def billing_of(self, terms: Terms) -> BillingTerms | None:
        """Return the billing terms that terms of version 2 name; None if they name none, or these are missing."""
        sent = (billing for _, _, billing in self.account_messages(BillingTerms))
        return next((billing for billing in sent if billing_digest(billing) == terms.salt), None)

    def products_of(self, terms: Terms) -> list[ProductDeck] | None:
        """Return the decks of the further products that terms name; None if their list is missing or ambiguous."""
        if terms.version < 3:
            return []
        billing = self.billing_of(terms)
        for _, _, products in self.account_messages(ProductDecks):
            is_unambiguous = len({(each.product, each.charged_by) for each in products.decks}) == len(products.decks)
            if billing is not None and products_salt(products) == billing.salt and is_unambiguous:
                return products.decks
        return None

    def decks_of(self, terms: Terms) -> list[ProductDeck]:
        """Return the decks that terms name, first those of the default product. A rate schedule replaces them."""
        default = [ProductDeck("", side, pin) for side, pin in enumerate(terms.decks) if pin is not None]
        return [*default, *(self.products_of(terms) or ())] if self.schedule is None else []

    def currencies_of(self, terms: Terms) -> list[str]:
        """Return the currency in which each carrier charges, in the order of their names."""
        billing = self.billing_of(terms)
        return [terms.currency] * 2 if billing is None else billing.currencies


class SettlementClient:
    """Makes agreements, sends messages and submits statements and disputes for one member, through a node.

    Attributes:
        signer: sends requests to the node, and signs agreements with the govern key, which also changes the membership.
        submit_signer: signs messages, statements and disputes with the submit key, which also signs records.
        key_store: the store of private keys.
        folder: the directory of the keys, the messages and the database.
        is_standalone: whether the node is known not to be part of a carrier's service.
        is_own_records: whether the accounts are based on our records alone; see ``OwnRecordsClient``.
    """

    is_own_records = False

    def __init__(
        self, signer: TransactionSubmitter, submit_signer: TransactionSubmitter, folder: Path, member_secret: bytes
    ) -> None:
        """folder: where keys and received messages are stored; created if it does not exist."""
        try:
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            (folder / "letters").mkdir(mode=0o700, exist_ok=True)
        except OSError as error:
            raise ConfigError(f"cannot use the directory: {error.strerror}", where=str(folder)) from None
        self.signer, self.submit_signer = signer, submit_signer
        self.key_store = KeyStore(folder, member_secret)
        self.is_standalone = False
        self.folder, self._letters = folder, folder / "letters"
        self._listed: dict[str, list[dict[str, Any]]] = {}
        """This member's entries in the node's paged lists, by path. They are final, so only new ones are requested."""
        self._price_lists: dict[bytes, tuple[list[PriceRow], PriceConditions | None]] = {}
        """Complete price lists, by digest, which is checked once."""
        self._decrypted: dict[str, MessageContents] = {}

    @property
    def member_id(self) -> str:
        """Return the name of this member."""
        return self.signer.member_id

    def with_signer(self, signer: TransactionSubmitter) -> SettlementClient:
        """Return a client that signs agreements with ``signer``, and shares everything else with this one."""
        client = copy.copy(self)
        client.signer = signer
        return client

    def journal_of(self, partner: str) -> OwnJournal | None:  # noqa: ARG002
        """Return the journal of an account that is based on our records alone; None if the chain has its steps."""
        return None

    def changing(self, partner: str) -> AbstractContextManager[None]:
        """Return the lock to hold while a statement is made. A chain orders steps without one."""
        journal = self.journal_of(partner)
        return nullcontext() if journal is None else journal.changing()

    def find_damage(self, partner: str) -> LedgerError | None:  # noqa: ARG002
        """Return why the journal or the rates of an account cannot be read; None if they can, or it has none."""
        return None

    def revisions(self) -> dict[str, int]:
        """Return, by partner, the number of steps that are not on the chain."""
        return {}

    def has_mailbox(self, member_id: str) -> bool:
        """Return whether a member has published a key for encrypted messages."""
        return self._state_entry(f"mailbox/{member_id}", MailboxEntry) is not None

    def update_reference_keys_with(self, partner: str) -> AgreementEntry | None:
        """Update the partner-reference keys from the last agreement with a member, and return this agreement.

        Returns None if there was never an agreement with this member.
        """
        entry = self.agreement_with(partner)
        if entry is not None:
            self.key_store.update_reference_keys(self.member_id, partner, entry, self.signer.chain_id)
        return entry

    def agreement_with(self, partner: str) -> AgreementEntry | None:
        """Return the last agreement with a member from the chain, None if there was never one."""
        entry: AgreementEntry | None = self._state_entry(
            "/".join(("agreement", *pair_of(self.member_id, partner))), AgreementEntry
        )
        return entry

    def mailbox_key_of(self, member_id: str) -> bytes | None:
        """Return the public key with which messages to a member are encrypted, None if it has published none."""
        entry: MailboxEntry | None = self._state_entry(f"mailbox/{member_id}", MailboxEntry)
        return None if entry is None else entry.public_key

    def publish_mailbox_key(self) -> bool:
        """Publish a key with which other members can encrypt messages to this member.

        Returns False if such a key is already published, and we have its private key.
        """
        present = self._state_entry(f"mailbox/{self.member_id}", MailboxEntry)
        keys = self.key_store.mailboxes
        if present is not None and any(key.public_key == present.public_key for key in keys):
            return False
        # Use a key whose publication failed earlier.
        key = keys[-1] if keys and present is None else self.key_store.create_mailbox_key()
        self._submit_transaction(self.signer, Kind.MAILBOX, Mailbox(key.public_key))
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
        address = self._mailbox_key_of(partner)
        entry = self.update_reference_keys_with(partner)
        self._hand_over(partner, first_day, billing)
        key = self.key_store.create_agreement_key(partner)
        expires_ms = time.time_ns() // 1_000_000 + days * DAY_MS
        number = entry.number + 1 if entry is not None else 1
        offer = Offer(number, first_day, terms_digest(terms), key.public_key, expires_ms, disputes)
        member: MemberEntry | None = self._state_entry(f"member/{partner}", MemberEntry)
        cleared_height = member.cleared_height if member is not None else 0
        signed = signed_offer(self.signer.chain_id, self.member_id, partner, offer, cleared_height=cleared_height)
        consent = self.signer.sign_value("agreement", signed)
        parts = [
            part
            for rows, conditions in price_lists
            for part in split_price_list(rows, price_list_digest(rows, conditions).digest, conditions)
        ]
        parts += [MessageContents(account=message) for message in (billing, products) if message is not None]
        self._send_encrypted(partner, address, [*parts, MessageContents(offered=OfferWithTerms(offer, consent, terms))])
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
        protocol: ProtocolEntry | None = self._state_entry("protocol", ProtocolEntry)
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
        entry, now_ms = self.update_reference_keys_with(partner), time.time_ns() // 1_000_000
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
                    Command("ledger-settle agreement show"),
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
        self._submit_transaction(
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
        self._submit_transaction(self.signer, Kind.AGREEMENT, Agreement(partner, None))
        ended = self.update_reference_keys_with(partner)
        assert ended is not None
        return ended

    def partners(self) -> set[str]:
        """Return the members that have sent a message to this member, or received one from it."""
        names = {one[side] for one in self._read_pages() for side in ("sender", "addressee")}
        return names - {self.member_id}

    def correspondence(self, partner: str) -> Correspondence:
        """Return the decrypted messages between this member and a partner that are in final blocks."""
        messages, unread = dict[bytes, ReceivedMessage](), 0
        for row in self._read_pages():
            if partner not in (row["sender"], row["addressee"]):
                continue
            contents = self._decrypt(row["tx_id"], row["sender"])
            if contents is None:
                unread += 1
                continue
            message = ReceivedMessage(row["sender"], row["height"], contents, row.get("time_ms") or 0)
            messages[bytes.fromhex(row["tx_id"])] = message
        return self._sort_messages(partner, messages, unread)

    def _sort_messages(
        self, partner: str, messages: Mapping[bytes, ReceivedMessage], unread: int = 0
    ) -> Correspondence:
        mail, stated = Correspondence([], {}, 0), []
        parts = dict[bytes, dict[int, PriceListPart | ConditionalPrices]]()
        for tx_id, message in messages.items():
            contents = message.contents
            if contents.offered is not None:
                mail.offers.append(ReceivedOffer(message.sender, message.height, contents.offered))
            elif part := contents.prices or contents.conditional:
                parts.setdefault(part.digest, {})[part.first] = part
            elif contents.stated is not None:
                stated.append((message, contents.stated))
            else:
                mail.others[tx_id] = message
        # Messages of one block are listed by id, so the details of a statement may come after it.
        details = [(message.height, each) for _, message, each in mail.account_messages(StatementDetails)]
        for message, sent in stated:
            unread += not _add_statement(mail, message, sent, pair_of(self.member_id, partner), details)
        for digest, found in parts.items():
            if (checked := self._join_price_list(digest, found)) is not None:
                mail.prices[digest] = checked[0]
                mail.conditions.update({} if checked[1] is None else {digest: checked[1]})
        return replace(mail, unread=unread)

    def _join_price_list(
        self, digest: bytes, parts: Mapping[int, PriceListPart | ConditionalPrices]
    ) -> tuple[list[PriceRow], PriceConditions | None] | None:
        """Return the rows and conditions of a price list; None if its parts do not result in its digest."""
        rows = [row for _, part in sorted(parts.items()) for row in part.rows]
        joined = rows, next((part.conditions for part in parts.values() if isinstance(part, ConditionalPrices)), None)
        if self._price_lists.get(digest) != joined:
            if price_list_digest(*joined).digest != digest:
                return None
            self._price_lists[digest] = joined
        return self._price_lists[digest]

    def _decrypt(self, tx_id: str, sender: str) -> MessageContents | None:
        """Return the contents of a message; None if it cannot be read. Raises ApiFault."""
        if tx_id not in self._decrypted:
            letter = self._download_message(tx_id)
            try:
                self._decrypted[tx_id] = decrypt_message(letter.sealed, self.message_key(letter, sender))
            except LedgerError:
                return None
        return self._decrypted[tx_id]

    def message_key(self, letter: EncryptedMessage, sender: str) -> bytes:
        """Return the key that decrypts a message which we sent or received.

        sender: name of the member that sent the message. Raises ConfigError if we no longer have the private mailbox
        key to which the message belongs.
        """
        for key in self.key_store.mailboxes:
            if key.public_key in (letter.sender_key, letter.addressee_key):
                return recover_message_key(letter, key, chain_id=self.signer.chain_id, sender=sender)
        raise ConfigError("cannot be decrypted because the mailbox key is missing", where=f"message from {sender}")

    def _read_pages(self, path: str = "/v1/letters", name: str = "letters") -> list[dict[str, Any]]:
        """Return this member's entries in a paged list of the node: messages, or steps of disputes."""
        entries, is_more = self._listed.get(path, []), True
        while is_more:
            first = entries[-1]["height"] + 1 if entries else 0
            answer = self.signer.get(f"{path}?member_id={self.member_id}&from={first}")
            # Other threads may be using the list.
            entries, is_more = [*entries, *(row for row in answer[name] if row["height"] >= first)], answer["is_more"]
        self._listed[path] = entries
        return entries

    def forget_lists(self) -> None:
        """Request all messages again next time: a node that joined later does not list the earlier ones."""
        self._listed = {}

    def _download_message(self, tx_id: str) -> EncryptedMessage:
        """Return an encrypted message from our folder; download and store it if it is missing or damaged there."""
        path = self._letters / tx_id
        with suppress(FileNotFoundError, EncodingError):
            return decode(path.read_bytes(), EncryptedMessage)
        letter = from_readable(self.signer.get(f"/v1/transactions/{tx_id}")["payload"], EncryptedMessage)
        # Commands and threads of the service may download the same new message.
        with lock_directory(self._letters):
            replace_file(path, encode(letter))
        return letter

    def check_member(self, partner: str) -> None:
        """Raise ConfigError if ``partner`` is this member itself, or not a member of the chain."""
        names = sorted(each["member_id"] for each in self.signer.get("/v1/members")["members"])
        if partner not in names or partner == self.member_id:
            expected = ", ".join(name for name in names if name != self.member_id)
            raise ConfigError(
                "no such partner", where=Setting("partner", option="MEMBER"), expected=expected, actual=partner
            )

    def submit_statement(self, payload: StatementDigest) -> None:
        """Record the digest of a statement on the chain."""
        self._submit_transaction(self.submit_signer, Kind.STATEMENT, payload)

    def send_messages(self, partner: str, contents: Sequence[MessageContents]) -> list[bytes]:
        """Send messages in order, and return their ids once they are final."""
        return self._send_encrypted(partner, self._mailbox_key_of(partner), contents)

    def submit_dispute_step(self, payload: DisputeStep) -> bytes:
        """Submit a step in a dispute; return its transaction id once it is final."""
        return self._submit_transaction(self.submit_signer, Kind.DISPUTE, payload)

    def disputes_with(self, partner: str) -> list[DisputeState]:
        """Return the disputes with a member from the chain."""
        key = "/".join(("dispute", *pair_of(self.member_id, partner)))
        entry: DisputeEntry | None = self._state_entry(key, DisputeEntry)
        return [] if entry is None else entry.disputes

    def dispute_steps_with(self, partner: str) -> list[dict[str, Any]]:
        """Return all steps in disputes with a member, the earliest first."""
        steps = self._read_pages("/v1/disputes", "steps")
        return [step for step in steps if partner in (step["sender"], step["addressee"])]

    def statements_with(self, partner: str) -> list[PeriodStatementDigests]:
        """Return the periods for which this member or the partner recorded statements on the chain."""
        key = "/".join(("statement", *pair_of(self.member_id, partner)))
        entry: StatementEntry | None = self._state_entry(key, StatementEntry)
        return [] if entry is None else entry.periods

    def _mailbox_key_of(self, partner: str) -> bytes:
        """Return the public key for encrypting messages to a member. Raises ConfigError if it has none."""
        found: MailboxEntry | None = self._state_entry(f"mailbox/{partner}", MailboxEntry)
        if found is None:
            hint = Text(
                "Ask the member to enable offers on its Agreements page",
                Text(", or to run ", Command("ledger-settle agreement mailbox")),
            )
            raise ConfigError("this member has no mailbox yet", where=partner, hint=hint)
        return found.public_key

    def _send_encrypted(self, partner: str, address: bytes, contents: Sequence[MessageContents]) -> list[bytes]:
        """Send messages in order, and return their ids once they are final. address: the partner's public key."""
        mailbox, pair, sent = self.key_store.mailboxes[-1], (self.member_id, partner), list[bytes]()
        for number, each in enumerate(contents, 1):
            letter = make_message(
                each, own=mailbox, other=address, chain_id=self.signer.chain_id, pair=pair, salt=secrets.token_bytes(32)
            )
            # Blocks contain messages in the order in which they were submitted: wait only for the last one.
            sent.append(
                self._submit_transaction(self.submit_signer, Kind.LETTER, letter, is_awaited=number == len(contents))
            )
        return sent

    def _submit_transaction(
        self, signer: TransactionSubmitter, kind: Kind, payload: Any, *, is_awaited: bool = True
    ) -> bytes:
        """Sign and submit a transaction, and return its id. is_awaited: wait until it is final."""
        transaction = signer.sign(kind, payload, lifetime_ms=LIFETIME_MS)
        client = signer.submit(encode(transaction))
        if is_awaited:
            followed = signer.wait_until_final(client, transaction, timeout_s=TIMEOUT_S)
            if followed.state != "final":
                raise not_final_error(followed, tx_id_of(transaction.envelope).hex(), "an hour from now")
        return tx_id_of(transaction.envelope)

    def _state_entry(self, key: str, kind: Any) -> Any:
        """Return an entry of the chain's final state, None if there is none."""
        try:
            value = self.signer.get(f"/v1/state?key={key}")["value"]
        except ApiFault as error:
            if error.status != NOT_FOUND:
                raise
            # No block is final yet, and the genesis file has no such entries.
            return None
        return None if value is None else from_readable(value, kind)


def _add_statement(
    mail: Correspondence,
    message: ReceivedMessage,
    sent: StatementWithSecret,
    pair: tuple[str, str],
    every_details: Sequence[tuple[int, StatementDetails]],
) -> bool:
    """Add a statement with its details; return False if it is invalid. every_details: with their heights, sorted."""
    statement, digest = sent.statement, statement_digest(sent.statement)
    period = statement.period
    if period.members != list(pair) or not 0 <= period.last_day - period.first_day < DAYS_MAX:
        return False
    if statement.salt != statement_salt(sent.secret, None):
        count = bisect_right(every_details, message.height, key=lambda each: each[0])
        candidates = (every_details[index][1] for index in reversed(range(count)))
        details = next((each for each in candidates if statement_salt(sent.secret, each) == statement.salt), None)
        if details is None or not is_consistent(statement, details):
            return False
        mail.details[digest] = details
    mail.statements[digest] = sent
    mail.statement_messages.setdefault(digest, message)
    return True


def offer_problem(offered: OfferWithTerms, mail: Correspondence) -> str:
    """Return why an offer cannot be accepted as it was received; empty if it can."""
    offer, terms = offered.offer, offered.terms
    if terms_digest(terms) != offer.terms:
        return "the terms in the message differ from the offered terms"
    # Users name an offer by its terms, which do not cover its first day and its rules for disputes.
    others = (received.offered.offer for received in mail.offers)
    if any((other.terms, other.number) == (offer.terms, offer.number) and other != offer for other in others):
        return "two different offers have the same id"
    if terms.version > 1 and mail.billing_of(terms) is None:
        return "the billing terms of the offer are missing"
    return "not all rates have been received" if lacks_price_lists(terms, mail) else ""


def lacks_price_lists(terms: Terms, mail: Correspondence) -> bool:
    """Return whether a price list that terms name was not received completely."""
    return mail.products_of(terms) is None or any(each.deck.digest not in mail.prices for each in mail.decks_of(terms))
