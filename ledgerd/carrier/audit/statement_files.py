"""Checks that the statements of an own account are complete and in sequence, and that they state its closings.

Source: docs/spec/statement-file.md.
"""

import gzip
import zlib
from collections.abc import Iterator
from datetime import date
from decimal import Decimal
from hashlib import sha256
from io import BytesIO
from typing import Final, NamedTuple

import msgspec

from ledger.errors import StoreDamaged
from ledgerd.carrier.audit.accounts import Account, ClosedPeriod
from ledgerd.carrier.audit.findings import Findings
from ledgerd.carrier.audit.steps import Cause
from ledgerd.carrier.audit.units import AMOUNT_PLACES, date_of, format_days, overlaps

TREE_FORMAT: Final = 3
"""From this format on, a statement has the files ``records`` and ``prices``."""
GZIP_ERRORS: Final = (gzip.BadGzipFile, EOFError, zlib.error)


class _Payment(msgspec.Struct, frozen=True):
    pays: str
    to: str
    amount: Decimal
    currency: str


class StatementFile(msgspec.Struct, frozen=True):
    """The contents of ``statement.json``."""

    format: int
    issuer: str
    recipient: str
    number: int
    previous: str
    first_day: date
    last_day: date
    payments: list[_Payment]
    calls_sha256: str
    rates_sha256: str
    records_root: str = ""


class StoredStatement(NamedTuple):
    """A closing with its ``statement.json``, which is None if the closing has no such file."""

    account: Account
    closed: ClosedPeriod
    file: StatementFile | None
    sha256: str

    @property
    def title(self) -> str:
        """How a problem names it."""
        period = format_days(self.closed.closing.days)
        return f"account {self.account.partner}, statement {self.closed.number} for {period}"

    @property
    def has_tree(self) -> bool:
        """Whether it has the files ``records`` and ``prices``."""
        return self.file is not None and self.file.format >= TREE_FORMAT

    @property
    def tables(self) -> tuple[str, ...]:
        """The kinds of its CSV files."""
        return ("calls", "rates", "records", "prices")[: 4 if self.has_tree else 2 if self.file else 1]

    def name_of(self, kind: str) -> str:
        """Return the name of one of its files."""
        return f"{kind}-{self.closed.closing.digest.hex()}"


def read_statement(account: Account, closed: ClosedPeriod) -> StoredStatement:
    """Return a statement. Raises StoreDamaged if one of its files is missing."""
    statement = StoredStatement(account, closed, None, "")
    name = statement.name_of("statement")
    if account.has(name) or _was_signed(statement):
        data = account.read(name)
        try:
            statement = StoredStatement(
                account, closed, msgspec.json.decode(data, type=StatementFile), sha256(data).hexdigest()
            )
        except ValueError as error:
            raise StoreDamaged("the file cannot be read", where=str(account.path / name), actual=str(error)) from None
    for name in map(statement.name_of, statement.tables):
        if not account.has(name):
            raise StoreDamaged("the file is missing", where=str(account.path / name))
    return statement


def _was_signed(statement: StoredStatement) -> bool:
    """Return whether a later release than 1.2.0 closed the period, so that a loss does not pass for that format."""
    account = statement.account
    name = statement.name_of("calls")
    if not account.steps[statement.closed.step - 1].messages or account.has_schedule(statement.closed.step):
        return True
    try:
        return b"rate_ids" in gzip.GzipFile(fileobj=BytesIO(account.read_beginning(name))).readline()
    except GZIP_ERRORS:
        raise StoreDamaged("the file cannot be read", where=str(account.path / name)) from None


def check_sequence(account: Account, findings: Findings) -> list[StoredStatement]:
    """Return an account's statements, and report those that do not fit their closings. Raises StoreDamaged."""
    statements = list[StoredStatement]()
    previous = ""
    for closed in account.closed:
        statement = read_statement(account, closed)
        for earlier in statements:
            if overlaps(earlier.closed.closing.days, closed.closing.days):
                findings.fail("statements", statement.title, f"statement {earlier.closed.number} covers the same days")
        for what, expected, actual in _compare(statement, previous):
            if expected != actual:
                findings.fail("statements", statement.title, what, expected=expected, actual=actual)
        statements.append(statement)
        previous = statement.sha256
    return statements


def _compare(statement: StoredStatement, previous: str) -> Iterator[tuple[str, object, object]]:
    """Yield a description, the expected value and the stated one."""
    account = statement.account
    closing = statement.closed.closing
    file = statement.file
    for side, charge in enumerate(closing.statement.charges):
        lines = [line for line in closing.details.lines if (line.causes, line.charged_by) == (Cause.CALLS, side)]
        yield "its total differs from its lines", sum(line.amount for line in lines), charge.total.amount
    if file is None:
        return
    yield "its number is out of sequence", statement.closed.number, file.number
    yield "it follows another version of the previous statement", previous, file.previous
    yield "it names other parties", (account.carrier, account.partner), (file.issuer, file.recipient)
    yield (
        "it names another period",
        "..".join(str(date_of(day)) for day in closing.days),
        f"{file.first_day}..{file.last_day}",
    )
    first = min(account.carrier, account.partner)
    due = {
        currency: Decimal(one - other).scaleb(-AMOUNT_PLACES) for currency, (one, other) in closing.charges().items()
    }
    stated = {each.currency: each.amount if each.to == first else -each.amount for each in file.payments}
    for currency in sorted(due.keys() | stated.keys()):
        yield (
            f"the amount in {currency} that {first} receives differs from its lines",
            due.get(currency),
            stated.get(currency),
        )
