"""Reads ``books.log``, checks it against the accounts, and derives the balances from it.

Source: docs/settle/books.md, "Storage".
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping
from hashlib import sha256
from typing import Any, Final, NamedTuple

import msgspec

from ledger.errors import LedgerError, StoreDamaged, StoreError
from ledger.storage.durable_files import is_present
from ledgerd.backup.installation import BOOKS_HEAD_FILE, BOOKS_LOG_FILE
from ledgerd.carrier.audit.accounts import Account
from ledgerd.carrier.audit.findings import Findings
from ledgerd.carrier.audit.sources import CarrierFiles
from ledgerd.carrier.audit.steps import Closing
from ledgerd.carrier.audit.units import Days, format_amount, format_days, format_time
from ledgerd.carrier.installation.contacts import CompanyDetails, ContactDigest, StoredContact, read_by_name
from ledgerd.carrier.installation.directory import CONTACTS_FILE

EARLIER_BOOKS_FILE: Final = "books.json"
_RESENT: Final = "Confirmed that the CDRs which the vault had lost were resent"
_NO_CURRENCY: Final = "XXX"


class _StoredEntry(msgspec.Struct, frozen=True):
    kind: str
    time_ms: int
    actor: str
    data: Any
    partner: str = ""


class LogEntry(NamedTuple):
    """An entry of the log."""

    line: int
    """0 if it is in ``books.json``."""
    kind: str
    time_ms: int
    actor: str
    partner: str
    data: Any

    @property
    def where(self) -> str:
        """How a problem names it."""
        return f"{BOOKS_LOG_FILE}, line {self.line}" if self.line else EARLIER_BOOKS_FILE

    def decode[T](self, kind: type[T]) -> T:
        """Return its data. Raises StoreDamaged."""
        try:
            return msgspec.convert(self.data, kind)
        except ValueError as error:
            raise StoreDamaged("the entry cannot be read", where=self.where, actual=str(error)) from None


class _LoggedStep(msgspec.Struct, frozen=True):
    number: int
    sha256: str


class _Period(msgspec.Struct, frozen=True):
    partner: str
    days: Days
    digest: str
    currency: str
    revenue: int
    cost: int
    superseded_day: int | None = None

    @property
    def turnover(self) -> dict[str, int]:
        """Its revenue and cost together, by currency."""
        return {self.currency: abs(self.revenue) + abs(self.cost)}


class _Share(msgspec.Struct, frozen=True):
    amount: int
    days: Days | None = None


class _Record(msgspec.Struct, frozen=True):
    type: str
    entry_id: str = ""
    """Of a reversal, like ``day``."""
    day: int = 0


class Posting(msgspec.Struct, frozen=True):
    """A payment, note, fee or other entry that changes a balance."""

    id: str
    kind: str
    partner: str
    currency: str
    day: int
    shares: list[_Share]
    face_amount: int
    creditor: str | None = None
    """Who issued the note, fee or invoice."""

    @property
    def period(self) -> Days | None:
        """The earliest period that it belongs to."""
        return min((share.days for share in self.shares if share.days is not None), default=None)

    @property
    def effective_day(self) -> int:
        """When it changes the balance. A late note, fee or invoice does so at the end of its period."""
        return min(self.day, self.period[1]) if self.period and self.creditor else self.day

    @property
    def amount(self) -> int:
        """How much more the partner owes."""
        return sum(share.amount for share in self.shares)


class _EarlierPayment(msgspec.Struct, frozen=True):
    id: str
    partner: str
    currency: str
    amount: int
    """Positive if it was received."""
    day: int
    reversal: dict[str, Any] | None = None

    def records(self) -> Iterator[dict[str, Any]]:
        """Yield it as the log has payments."""
        amounts = {"shares": [{"amount": -self.amount}], "face_amount": abs(self.amount)}
        yield msgspec.structs.asdict(self) | amounts | {"type": "entry", "kind": "payment"}
        if self.reversal is not None:
            yield self.reversal | {"type": "reversal", "entry_id": self.id}


class _EarlierBooks(msgspec.Struct, frozen=True):
    """The contents of ``books.json``, which has either ``payments`` or ``log``."""

    moved_to: str = ""
    periods: list[Any] = []
    payments: list[_EarlierPayment] = []
    log: list[Any] = []


class Books:
    """The verified log.

    Attributes:
        lines: the list of entries in each line, as it is stored.
        hashes: of each line, in hexadecimal.
    """

    def __init__(self, files: CarrierFiles, findings: Findings) -> None:
        """Raises StoreDamaged."""
        self.lines = list[bytes]()
        self.hashes = list[str]()
        self.entries = list[LogEntry]()
        head, log = (files.root / name for name in (BOOKS_HEAD_FILE, BOOKS_LOG_FILE))
        # What follows the last line feed was never committed.
        for line in (log.read_bytes() if is_present(log) else b"").split(b"\n")[:-1]:
            self._add_line(line)
        if is_present(head) and head.read_text(errors="replace") not in self.hashes:
            raise StoreDamaged(f"the log ends before the line that {BOOKS_HEAD_FILE} names", where=BOOKS_LOG_FILE)
        if is_present(files.root / EARLIER_BOOKS_FILE) and not any(self.of_kind("conversion")):
            if any(self.of_kind("period", "record")):
                findings.fail("books", EARLIER_BOOKS_FILE, f"the file does not belong to the present {BOOKS_LOG_FILE}")
            self._add_earlier((files.root / EARLIER_BOOKS_FILE).read_bytes())
        self._note_earlier(findings)

    def _note_earlier(self, findings: Findings) -> None:
        """Report the entries from ``books.json``, which has no hashes."""
        texts = {0: f"Entries in {EARLIER_BOOKS_FILE}, which no checkpoint covers"}
        for entry in self.of_kind("conversion"):
            copied = f"copied from {EARLIER_BOOKS_FILE} at {format_time(entry.time_ms)} UTC"
            texts[entry.line] = f"Earlier changes of the entries that were {copied}"
        for entry in (each for each in self.of_kind("period", "record") if each.line in texts):
            if entry.kind == "period":
                amounts = entry.decode(_Period).turnover
            elif entry.decode(_Record).type == "entry":
                amounts = {(posting := entry.decode(Posting)).currency: abs(posting.amount)}
            else:
                amounts = {}
            findings.skip(texts[entry.line], 1, amounts)

    def _add_line(self, line: bytes) -> None:
        where = f"{BOOKS_LOG_FILE}, line {len(self.lines) + 1}"
        stated, _, body = line.partition(b" ")
        self.hashes.append(sha256("".join(self.hashes[-1:]).encode() + body).hexdigest())
        self.lines.append(body)
        if stated != self.hashes[-1].encode():
            raise StoreDamaged("the line was changed, moved or removed", where=where)
        try:
            entries = msgspec.json.decode(body, type=list[_StoredEntry])
        except ValueError as error:
            raise StoreDamaged("the line cannot be read", where=where, actual=str(error)) from None
        self.entries += (
            LogEntry(len(self.lines), one.kind, one.time_ms, one.actor, one.partner, one.data) for one in entries
        )

    def _add_earlier(self, data: bytes) -> None:
        """Add the entries of ``books.json``, which the service has yet to copy to the log."""
        try:
            books = msgspec.json.decode(data, type=_EarlierBooks)
        except ValueError:
            raise StoreDamaged("the file cannot be read", where=EARLIER_BOOKS_FILE) from None
        if books.moved_to:
            raise StoreDamaged(f"the log lacks the entries that were moved from {EARLIER_BOOKS_FILE}", BOOKS_LOG_FILE)
        payments = [record for payment in books.payments for record in payment.records()]
        for kind, items in (("period", books.periods), ("record", [*books.log, *payments])):
            self.entries += (LogEntry(0, kind, 0, "", "", item) for item in items)

    def of_kind(self, *kinds: str) -> Iterator[LogEntry]:
        """Yield some entries, the earliest first."""
        return (entry for entry in self.entries if entry.kind in kinds)

    def periods(self) -> dict[tuple[str, str, str], tuple[LogEntry, _Period]]:
        """Return the last entry for each statement and currency, by partner, digest and currency."""
        decoded = ((entry, entry.decode(_Period)) for entry in self.of_kind("period"))
        return {(period.partner, period.digest, period.currency): (entry, period) for entry, period in decoded}

    def postings(self) -> Iterator[tuple[LogEntry, Posting]]:
        """Yield the entries that change a balance, including reversed ones."""
        records = (entry for entry in self.of_kind("record") if entry.decode(_Record).type == "entry")
        return ((entry, entry.decode(Posting)) for entry in records)

    def reversals(self) -> Iterator[tuple[LogEntry, _Record]]:
        """Yield the entries that cancel another."""
        records = ((entry, entry.decode(_Record)) for entry in self.of_kind("record"))
        return ((entry, record) for entry, record in records if record.type == "reversal")

    def verify_unchanged(self, lines: int, line_hash: str) -> None:
        """Raise LedgerError unless the log begins as it once did, and no step of those lines was given up since."""
        if self.hashes[lines - 1 : lines] != [line_hash]:
            raise LedgerError(f"the first {lines:,} lines of {BOOKS_LOG_FILE} have changed")
        counts = dict[str, int]()
        for entry in self.of_kind("step", "loss"):
            count = entry.decode(int) if entry.kind == "loss" else entry.decode(_LoggedStep).number
            if entry.line <= lines:
                counts[entry.partner] = count
            elif entry.kind == "loss" and count < counts.get(entry.partner, 0):
                raise LedgerError(f"step {count + 1} of the account with {entry.partner} was given up since")

    def resent_ms(self) -> int:
        """Return when a person last accepted that the vault lacks the numbers of earlier calls; 0 if none did."""
        activities = self.of_kind("activity")
        return max((each.time_ms for each in activities if each.decode(tuple[str, str])[1] == _RESENT), default=0)

    def lost_accounts(self) -> set[str]:
        """Return the partners whose whole account a person has confirmed as lost."""
        return {entry.partner for entry in self.of_kind("loss") if entry.decode(int) == 0}


def check_steps(books: Books, accounts: Mapping[str, Account], stored: Collection[str], findings: Findings) -> None:
    """Report the steps in the log that the accounts lack. stored: the partners that have a directory."""
    logged = defaultdict[str, list[LogEntry]](list)
    for entry in books.of_kind("step", "loss"):
        if entry.kind == "step":
            logged[entry.partner].append(entry)
        else:
            del logged[entry.partner][entry.decode(int) :]
    for partner, entries in logged.items():
        if partner in stored and partner not in accounts:
            continue
        hashes = accounts[partner].hashes if partner in accounts else []
        for number, entry in enumerate(entries, 1):
            step = entry.decode(_LoggedStep)
            if step.number != number or hashes[number - 1 : number] != [step.sha256]:
                what = f"the step is missing, or differs from {entry.where}"
                findings.fail("accounts", f"account {partner}, step {number}", what)
                break
    unlogged = sum(max(len(account.steps) - len(logged[partner]), 0) for partner, account in accounts.items())
    findings.skip("That the newest steps of accounts are unchanged; the log does not name them yet", unlogged)


def check_periods(
    books: Books,
    carrier: str,
    accounts: Mapping[str, Account],
    agreed: Mapping[str, Closing | None],
    findings: Findings,
) -> None:
    """Report booked periods that differ from their statements. agreed: those that partners have signed, by digest."""
    own = {(name, each.closing.digest.hex()): each.closing for name, one in accounts.items() for each in one.closed}
    for entry, period in books.periods().values():
        where = f"{entry.where}, {period.partner} {format_days(period.days)}"
        name = (period.partner, period.digest)
        if name in own and period.superseded_day is not None:
            findings.fail("books", where, "the period is marked as superseded, but its statement is in force")
        elif (closing := own.get(name) or agreed.get(period.digest)) is not None:
            charges = closing.charges().get(period.currency, (0, 0))
            side = int(carrier > period.partner)
            due = (charges[side], charges[1 - side])
            booked = (period.revenue, period.cost)
            if due != booked or closing.days != period.days or period.partner not in closing.statement.period.members:
                expected, actual = (" and ".join(map(format_amount, pair)) for pair in (due, booked))
                what = "the revenue, cost, days or partner differ from the statement"
                findings.fail("books", where, what, expected=expected, actual=actual)
        elif period.superseded_day is not None:
            continue
        elif period.digest in agreed:
            findings.skip("The booked amounts of agreed statements whose lines cannot be read", 1, period.turnover)
        elif period.partner in accounts and not any(step.handover for step in accounts[period.partner].steps):
            findings.fail("books", where, "the books have a period that no statement has closed")
        else:
            findings.skip("Booked periods whose chain or account is not among the files", 1, period.turnover)


def check_postings(books: Books, findings: Findings) -> None:
    """Report repeated entries, payments that do not add up, and reversals of nothing."""
    known = set[str]()
    for entry, posting in books.postings():
        if posting.id in known:
            findings.fail("books", entry.where, "the entry is repeated", actual=posting.id)
        if posting.kind == "payment" and abs(posting.amount) != posting.face_amount:
            expected, actual = (format_amount(abs(units)) for units in (posting.face_amount, posting.amount))
            findings.fail(
                "books", entry.where, "the shares of a payment do not add up", expected=expected, actual=actual
            )
        known.add(posting.id)
    for entry, reversal in books.reversals():
        if reversal.entry_id not in known:
            findings.fail("books", entry.where, "it reverses an entry that is missing", actual=reversal.entry_id)


def check_contacts(books: Books, files: CarrierFiles, findings: Findings) -> None:
    """Report company details that differ from their digests. An export has no details."""
    if files.kind == "export":
        return
    recorded = {entry.partner: entry.decode(ContactDigest) for entry in books.of_kind("contact")}
    try:
        stored = read_by_name(files.root / CONTACTS_FILE, StoredContact)
    except StoreError as error:
        findings.fail("books", CONTACTS_FILE, error.what)
        return
    for name in CompanyDetails(stored, recorded, files.read_secret()).list_changed() if stored or recorded else ():
        findings.fail("books", CONTACTS_FILE, f"the company details of {name} were changed outside ledgerd")


class Balance(msgspec.Struct, frozen=True):
    """What a partner owes at the end of the audited period; negative if it is owed."""

    partner: str
    currency: str
    statements: str
    other_entries: str
    payments: str
    balance: str


def find_unbooked(books: Books, agreed: Mapping[str, Closing | None], findings: Findings) -> list[Closing]:
    """Return the statements that partners have signed, but that the service has yet to book.

    Those that cannot be read, or that overlap another and so may be superseded, are reported instead.
    """

    def overlaps(one: Closing, other: Closing) -> bool:
        is_same_account = one is not other and one.statement.period.members == other.statement.period.members
        return is_same_account and one.days[0] <= other.days[1] and other.days[0] <= one.days[1]

    booked = {digest for _, digest, _ in books.periods()}
    readable = list(filter(None, agreed.values()))
    unbooked = [closing for digest, closing in agreed.items() if digest not in booked]
    certain = [one for one in filter(None, unbooked) if not any(overlaps(one, other) for other in readable)]
    findings.skip("Agreed statements that the books and the balances do not have yet", len(unbooked) - len(certain))
    return certain


def list_balances(
    books: Books, carrier: str, accounts: Mapping[str, Account], unbooked: Collection[Closing], last_day: int
) -> list[Balance]:
    """Return the balances at the end of a day. Source: docs/settle/books.md, "Balanced entries"."""
    billed = {
        key: period.revenue - period.cost
        for key, (_, period) in books.periods().items()
        if period.superseded_day is None and period.days[1] <= last_day
    }
    # The service books a closing only when it next reads the account.
    for partner, account in accounts.items():
        for closing in (each.closing for each in account.closed if each.closing.days[1] <= last_day):
            for currency, charges in closing.charges().items():
                billed[partner, closing.digest.hex(), currency] = (
                    charges[account.own_side] - charges[1 - account.own_side]
                )
    for closing in (each for each in unbooked if each.days[1] <= last_day):
        (partner,) = set(closing.statement.period.members) - {carrier}
        side = int(carrier > partner)
        for currency, charges in closing.charges().items():
            billed[partner, closing.digest.hex(), currency] = charges[side] - charges[1 - side]
    sums = defaultdict[tuple[str, str], Counter[str]](Counter)
    for (partner, _, currency), units in billed.items():
        sums[partner, currency]["statements"] += units
    reversal_days = {reversal.entry_id: reversal.day for _, reversal in books.reversals()}
    for _, posting in books.postings():
        # A payment counts until it is reversed, because the bank may have returned it. Other entries were never right.
        is_payment = posting.kind == "payment"
        is_reversed = posting.id in reversal_days and (not is_payment or reversal_days[posting.id] <= last_day)
        if posting.effective_day <= last_day and not is_reversed:
            column = "payments" if is_payment else "other_entries"
            sums[posting.partner, posting.currency][column] += posting.amount
    return [
        Balance(
            *key,
            **{column: format_amount(parts[column]) for column in ("statements", "other_entries", "payments")},
            balance=format_amount(parts.total()),
        )
        for key, parts in sorted(sums.items())
        if key[1] != _NO_CURRENCY
    ]
