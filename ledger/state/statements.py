"""Digests of statements, in which two members say what they owe each other for a day or a month.

Each member submits the digest of its own statement, or accepts the other's by submitting the same digest. If both
digests are equal, they agree. Nobody else learns more: the digests are salted, and the statements are not on the chain.

Source: docs/spec/protocol.md, "Statements and disputes".
"""

from datetime import date
from typing import Final

from ledger.codec import Bytes32, MemberId, Wire
from ledger.errors import InvalidTransaction, UnusableTransaction
from ledger.state.agreements import check_members, pair_of
from ledger.state.governance_payloads import TransactionContext
from ledger.state.state import State
from ledger.state_entries import Day, PeriodStatementDigests, StatementEntry
from ledger.util.time_units import DAY_MS

DAYS_KEPT: Final = 62
"""For how many days the state keeps the statement of a day; that of a month is kept longer."""
DAYS_KEPT_OF_MONTHS: Final = 400
_FIRST_ORDINAL: Final = date(1970, 1, 1).toordinal()


class StatementDigest(Wire, frozen=True):
    """Payload of a ``statement`` transaction: the digest of the sender's statement about another member."""

    member_id: MemberId
    """The other member."""
    first_day: Day
    last_day: Day
    digest: Bytes32
    """Salted digest of the statement."""


def check_statement(payload: StatementDigest) -> None:
    """Check that a statement is about one day or one month. Raises InvalidTransaction."""
    first = payload.first_day
    last = payload.last_day
    # [REJECT] The statement's period is one day or one calendar month
    if first != last and not is_month(first, last):
        raise InvalidTransaction("the period must be a day or a month", where="last_day", actual=f"{first} to {last}")


def is_month(first_day: int, last_day: int) -> bool:
    """Return whether these are the first and the last day of one month."""
    first, after = (date.fromordinal(_FIRST_ORDINAL + day) for day in (first_day, last_day + 1))
    return first.day == after.day == 1 and 28 <= last_day - first_day + 1 <= 31


def apply_statement(state: State, payload: StatementDigest, context: TransactionContext) -> State:
    """Return the state after a member submitted the digest of a statement. Raises UnusableTransaction."""
    member_id = context.member_id
    check_members(state, member_id, payload.member_id)
    pair = pair_of(member_id, payload.member_id)
    today = context.time_ms // DAY_MS
    # [IGNORE] The two members have, or once had, an agreement
    if pair not in state.entries_of("agreement"):
        raise UnusableTransaction("these members have never had an agreement", "member_id", "", payload.member_id)
    days = payload.first_day, payload.last_day
    # [IGNORE] The period has ended, and is recent enough for the state to keep it
    if payload.last_day >= today or not _is_kept(*days, today):
        raise UnusableTransaction(
            "the period has not ended, or is too old",
            "last_day",
            f"{today - DAYS_KEPT} to {today - 1}",
            payload.last_day,
        )
    entry: StatementEntry = state.entries_of("statement").get(pair, StatementEntry([]))
    periods = {
        (one.first_day, one.last_day): one for one in entry.periods if _is_kept(one.first_day, one.last_day, today)
    }
    before = periods.get(days, PeriodStatementDigests(*days, [None, None], None))
    own = pair.index(member_id)
    # [IGNORE] The digest differs from the one that the sender has stated for this period
    if before.digests[own] == payload.digest:
        raise UnusableTransaction(
            "the member has already published this statement", "digest", "a different statement", payload.digest
        )
    digests = [payload.digest if place == own else digest for place, digest in enumerate(before.digests)]
    agreed = payload.digest if digests[0] == digests[1] else before.agreed
    periods[days] = PeriodStatementDigests(*days, digests, agreed)
    return state.changed({("statement", *pair): StatementEntry([periods[key] for key in sorted(periods)])})


def _is_kept(first_day: int, last_day: int, today: int) -> bool:
    return last_day >= today - (DAYS_KEPT if first_day == last_day else DAYS_KEPT_OF_MONTHS)
