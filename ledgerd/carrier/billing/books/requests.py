"""What users enter into the books, and the checks that all of it shares. The checks raise ConfigError."""

import datetime as dt
import re
from collections.abc import Callable, Collection
from typing import Annotated, Final, Literal, NamedTuple

import msgspec
from msgspec import Meta

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import describe_held_clock
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.records import Entry, Party, masked_reference
from ledgerd.rating.currencies import iso_places
from ledgerd.rating.money import AMOUNT, TOTAL_PLACES, parse_amount, round_total
from ledgerd.rating.periods import EPOCH

FIRST_DATE: Final = dt.date(2000, 1, 1)
PERIODS_MAX: Final = 100
ShortText = Annotated[str, Meta(max_length=140, pattern=r"^[^\x00-\x1f\x7f]*$(?!\n)")]
_DATE: Final = Setting("date")
_PLACES_IN_WORDS: Final = {0: "no", 2: "at most two", 3: "at most three", 4: "at most four"}


class Author(NamedTuple):
    """Who enters something, and when."""

    actor: str
    time_ms: int

    @property
    def today(self) -> int:
        """The day in UTC."""
        return self.time_ms // DAY_MS


class PaymentRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A payment. Whatever its periods do not need stays on account, and settles the periods that were closed first."""

    partner: str
    period: str = ""
    """One period, or up to 100 separated by commas. Empty for a prepayment, a refund or a payment on account."""
    date: dt.date
    """The day on which the payment was made."""
    reference: ShortText
    """The bank's reference. A payment with the same periods, date, reference and amount needs ``another``."""
    another: bool = False
    """Record it although the books have a payment with the same details."""
    amount: str = ""
    """Positive. Defaults to the outstanding amount of the periods."""
    currency: str = ""
    """Required if there are amounts in several currencies."""
    direction: Literal["received", "sent"] | None = None
    """Required unless the periods have an outstanding amount."""
    request_id: ShortText = ""
    """A unique string. A request that repeats it records nothing, even if the payment was reversed since."""
    person: ShortText = ""
    """Who records the payment, if the token is shared. It is stored with the token's name."""


class EntryRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An entry other than a payment. An identical one is recorded only once."""

    kind: Literal[
        "credit_note", "debit_note", "fee", "opening_balance", "write_off", "bank_charge", "invoice", "release"
    ]
    """``invoice`` accepts a supplier's invoice, and ``release`` concedes an amount that was held back from it."""
    partner: str
    date: dt.date
    reference: ShortText
    """The document's number, or the reason."""
    amount: str = ""
    """Positive, without tax. For a write-off, bank charge or release, it defaults to all that is left."""
    period: str = ""
    """The period that it belongs to. Required for an invoice or a release."""
    creditor: Party | None = None
    """Required for a note or fee: who issued it. Required for an opening balance: who is owed it."""
    hold_back: str = ""
    """The disputed part of an invoice, or ``difference`` for all that exceeds your own figure."""
    replaces: ShortText = ""
    """The ``id`` or number of the accepted invoice that this one replaces. That one is reversed."""
    additional: bool = False
    """This invoice is owed in full, beside the one that was accepted for the same period."""
    currency: str = ""
    """Required if the account has several currencies."""
    request_id: ShortText = ""
    """A unique string. A request that repeats it records nothing, even if the entry was reversed since."""
    person: ShortText = ""
    """Who makes the entry, if the token is shared."""


class MonthlyFeeRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A fee that is booked for each month once that has ended."""

    partner: str
    amount: str
    creditor: Party
    """Who charges the fee."""
    reference: ShortText
    """What the fee is for."""
    first_month: str
    """E.g. 2027-01."""
    currency: str = ""
    """Required if the account has several currencies."""
    person: ShortText = ""
    """Who adds the fee, if the token is shared."""


def parse_money(text: str, currency: str, *, settles: int = 0, where: Setting = AMOUNT) -> int:
    """Return a positive amount with no more decimals than its currency.

    settles: the debt that it is for, which may have been billed with two decimals in any currency.
    """
    places = iso_places(currency)
    if settles != round_total(settles, places):
        places = TOTAL_PLACES
    # Elsewhere 1.234 is ambiguous, but this is how we write such a currency ourselves.
    is_own_notation = places == 3 and re.fullmatch(r"[0-9]+\.[0-9]{3}", text)
    amount = parse_amount(f"{text}0" if is_own_notation else text, where)
    if amount <= 0 or amount != round_total(amount, places):
        problem = f"must be positive, with {_PLACES_IN_WORDS[places]} decimal places"
        raise ConfigError(problem, where=where, actual=text)
    return amount


def check_date(day: dt.date, author: Author, where: Setting = _DATE) -> int:
    """Return the date of an entry as days since 1970."""
    number = (day - EPOCH).days
    # East of Greenwich, today may be tomorrow in UTC.
    if number > author.today + 1:
        raise ConfigError("the date is in the future", where=where, actual=day, hint=describe_held_clock() or "")
    if day < FIRST_DATE:
        raise ConfigError(f"the date is before {FIRST_DATE}", where=where, actual=day)
    return number


def require_text(text: str, name: str) -> str:
    """Return a reference or reason without the spaces around it."""
    if not text.strip():
        raise ConfigError(f"a {name} is required", where=Setting(name))
    return text.strip()


def choose_currency(asked: str, known: Collection[str], subject: str = "account") -> str:
    """Return the currency that was asked for, or the only possible one."""
    if not known:
        hint = "Agree on terms with the partner first, or retry when its account has loaded"
        raise ConfigError("the account's currency is not known yet", where=Setting("partner"), hint=hint)
    candidates = [currency for currency in known if asked.upper() in {"", currency}]
    if len(candidates) != 1:
        raise ConfigError(f"the {subject} is billed in {' and '.join(sorted(known))}", where=Setting("currency"))
    return candidates[0]


def find_repeat(
    books: CarrierBooks, request: PaymentRequest | EntryRequest, has_same_details: Callable[[Entry], bool]
) -> Entry | None:
    """Return the entry that a request has already made, if any. Raises ConfigError if that cannot be decided."""
    heading = request.partner, (request.date - EPOCH).days
    typed = request.reference.strip()
    is_another = isinstance(request, PaymentRequest) and request.another
    retried = [entry for entry in books.entries.values() if request.request_id == entry.request_id != ""]
    lookalike = None
    for entry in retried or ([] if is_another else books.entries.values()):
        is_same = (
            (entry.partner, entry.day) == heading
            and entry.reference in {typed, masked_reference(entry.kind, typed)}
            and has_same_details(entry)
        )
        is_retry = bool(retried)
        if is_same and (is_retry or entry.id not in books.reversals):
            if is_retry or entry.reference == typed:
                return entry
            lookalike = entry
        if is_retry:
            raise ConfigError("already used for a different payment or entry", where=Setting("request_id"))
    if lookalike is not None:
        raise masked_alike_error(f"entry {lookalike.id}", lookalike.reference)
    return None


def masked_alike_error(earlier: str, reference: str) -> ConfigError:
    """Return the error for a request that may repeat an earlier one, or differ from it in digits that are not stored.

    Either guess could cost money, and a hash of the digits would keep the number in the books.
    """
    return ConfigError(
        f"{earlier} has the same details, and its text is also stored as “{reference}”",
        where=Setting("reference"),
        hint="If this is a different one, add something other than a telephone number to its text",
    )


def has_amount(entry: Entry, text: str) -> bool:
    """Return whether a request's amount is that of an entry, or was left out."""
    return not text or entry.face_amount == parse_money(text, entry.currency, settles=entry.face_amount)
