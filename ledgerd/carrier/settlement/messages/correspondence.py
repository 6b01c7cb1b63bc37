"""The messages of an account, sorted into offers, price lists, statements and the rest."""

from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from ledger.state.agreements import pair_of
from ledgerd.carrier.billing.formats.account_parts import BillingTerms, StatementDetails, statement_salt
from ledgerd.carrier.billing.formats.balance import is_consistent
from ledgerd.carrier.billing.formats.price_lists import PriceConditions, PriceRow, price_list_digest
from ledgerd.carrier.billing.formats.statement import StatementWithSecret, statement_digest
from ledgerd.carrier.settlement.messages.agreement_terms import Terms, terms_digest
from ledgerd.carrier.settlement.messages.encrypted_messages import (
    ConditionalPrices,
    MessageContents,
    OfferWithTerms,
    PriceListPart,
)
from ledgerd.carrier.settlement.messages.partner_messages import (
    OfferStep,
    ProductDeck,
    ProductDecks,
    billing_digest,
    products_salt,
)
from ledgerd.rating.periods import DAYS_MAX
from ledgerd.rating.schedule.store import Schedule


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
        details: the lines of statements, by digest of the statement; a legacy one has none.
        statement_messages: the first message with each statement, by digest.
        schedule: in the view of an own account, its rates.
    """

    offers: list[ReceivedOffer]
    prices: dict[bytes, list[PriceRow]]
    unread: int
    statements: dict[bytes, StatementWithSecret] = field(default_factory=dict)
    others: dict[bytes, ReceivedMessage] = field(default_factory=dict)
    conditions: dict[bytes, PriceConditions] = field(default_factory=dict)
    details: dict[bytes, StatementDetails] = field(default_factory=dict)
    statement_messages: dict[bytes, ReceivedMessage] = field(default_factory=dict)
    schedule: Schedule | None = None

    def account_messages[T](self, kind: type[T]) -> Iterator[tuple[bytes, ReceivedMessage, T]]:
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


class MessageSorter:
    """Sorts the messages of one member's accounts."""

    def __init__(self, member_id: str) -> None:
        self.member_id = member_id
        self._price_lists: dict[bytes, tuple[list[PriceRow], PriceConditions | None]] = {}
        """Complete price lists, by digest, which is checked once."""

    def sort(self, partner: str, messages: Mapping[bytes, ReceivedMessage], unread: int = 0) -> Correspondence:
        """Return the correspondence with a partner. unread: the number of messages that could not be decrypted."""
        mail = Correspondence([], {}, 0)
        stated = []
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


def _add_statement(
    mail: Correspondence,
    message: ReceivedMessage,
    sent: StatementWithSecret,
    pair: tuple[str, str],
    every_details: Sequence[tuple[int, StatementDetails]],
) -> bool:
    """Add a statement with its details; return False if it is invalid. every_details: with their heights, sorted."""
    statement = sent.statement
    digest = statement_digest(sent.statement)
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
    offer = offered.offer
    terms = offered.terms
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
