"""Statements: what two carriers owe each other for a day or a longer period, by the records of one of them.

A statement has only totals, and the chain only its digest. The carriers also have totals by destination, and can prove
that a single call is part of a total (``sum_tree``).

The talk time of each call is rounded up to seconds. Amounts are sums of call prices; they are rounded when billed.

Source: docs/spec/protocol.md, "Statements".
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from hashlib import sha256
from typing import Annotated, Final, Literal, NamedTuple

from msgspec import Meta

from ledger.batch_crypto import hmac_each
from ledger.codec import U32, Bytes32, Count, MemberId, Wire, encode
from ledger.crypto import hmac_sha256
from ledger.errors import FieldError, InvalidProof
from ledger.state.agreements import pair_of
from ledger.state_entries import AgreementNumber, Day
from ledgerd.settlement.documents.sum_tree import Path, SumNode, make_leaves, path_of, root_from_path, root_of
from ledgerd.settlement.documents.terms import Destination
from ledgerd.settlement.periods import DAYS_MAX, Days

CREDITS_MAX: Final = 64
_STATEMENT, _LINES = b"ledgerd/settlement/statement/1\0", b"ledgerd/settlement/lines/1\0"
_SHARE_BYTES: Final = 8
_SALT_BYTES: Final = 32 - 2 * _SHARE_BYTES


class PricedCall(NamedTuple):
    """An answered call and its price, as one carrier recorded it."""

    record: str
    """``TX_ID/INDEX``."""
    charged_by: int
    """The carrier that charges for the call: 0 or 1 in the order of their names."""
    destination: str
    talk_ms: int
    amount: int
    """In 10^-4 of the currency."""

    @property
    def seconds(self) -> int:
        """Return the talk time in seconds, rounded up."""
        return -(-self.talk_ms // 1000)


class StatementLine(Wire, frozen=True):
    """The totals of a statement for one destination."""

    destination: Destination
    calls: Count
    seconds: Count
    amount: Count


class StatementPeriod(Wire, frozen=True):
    """The carriers, days and currency of a statement."""

    chain_id: Bytes32
    members: Annotated[list[MemberId], Meta(min_length=2, max_length=2)]
    """The names of the two carriers, sorted."""
    agreement: AgreementNumber
    made_by: Literal[0, 1]
    """The carrier whose records were used: 0 or 1 in the order of their names."""
    first_day: Day
    """Calls belong to the day on which they start, in UTC."""
    last_day: Day
    currency: Annotated[str, Meta(pattern=r"^[A-Z]{3}\Z", max_length=3, description="a currency as EUR")]


class Charge(Wire, frozen=True):
    """What one carrier charges the other."""

    total: SumNode
    """Root of the Merkle tree of all calls, which has their totals (see ``sum_tree``)."""
    lines: Bytes32
    """Salted digest of the totals by destination."""


class Credit(Wire, frozen=True):
    """The amount that a carrier is credited with by the result of a dispute."""

    dispute_id: Bytes32
    to: Literal[0, 1]
    amount: Count


class Statement(Wire, frozen=True):
    """What two carriers owe each other for a period, by the records of one of them. The chain has only the digest."""

    version: Literal[1]
    salt: Bytes32
    period: StatementPeriod
    charges: Annotated[list[Charge], Meta(min_length=2, max_length=2)]
    """What each carrier charges, in the order of their names."""
    credits: Annotated[list[Credit], Meta(max_length=CREDITS_MAX)]
    """The results of disputes, sorted by dispute id."""


class StatementWithLines(NamedTuple):
    """A statement with the totals by destination that each carrier charges."""

    statement: Statement
    lines: tuple[list[StatementLine], list[StatementLine]]


class CallProof(Wire, frozen=True):
    """A proof that a call is part of the total of a statement.

    The call is split into two leaves of a Merkle tree, so that proofs do not reveal other calls (see ``sum_tree``).
    """

    charged_by: Literal[0, 1]
    tx_id: Bytes32
    index: U32
    destination: Destination
    seconds: Count
    amount: Count
    salt: Annotated[bytes, Meta(min_length=_SALT_BYTES, max_length=_SALT_BYTES)]
    first_seconds: Count
    """The seconds in the first of the call's two leaves; the others are in the second."""
    first_amount: Count
    paths: Annotated[list[Path], Meta(min_length=2, max_length=2)]


def new_period(
    chain_id: bytes, made_by: str, partner: str, *, agreement: int, days: Days, currency: str
) -> StatementPeriod:
    """Return the period for a statement by the records of member ``made_by``.

    days: the first and the last day. Raises FieldError for more than DAYS_MAX days.
    """
    first, last = days
    if not first <= last < first + DAYS_MAX:
        raise FieldError("not a period of a statement", where="last_day", expected=f"1 to {DAYS_MAX} days", actual=last)
    pair = pair_of(made_by, partner)
    return StatementPeriod(chain_id, list(pair), agreement, 0 if pair[0] == made_by else 1, first, last, currency)


def statement_digest(statement: Statement) -> bytes:
    """Return the digest of a statement, which the carriers record on the chain."""
    return sha256(_STATEMENT + encode(statement)).digest()


def day_secret(secret: bytes, day: int) -> bytes:
    """Return the secret of one day in a statement of several days."""
    return hmac_sha256(secret, b"day" + day.to_bytes(4))


def make_day_statement(period: StatementPeriod, calls: Sequence[PricedCall], secret: bytes) -> StatementWithLines:
    """Return the statement of one day.

    secret: 32 random bytes, from which all salts are derived; the partner gets them with the statement.
    """
    totals, lines = list[SumNode](), list[list[StatementLine]]()
    for side in (0, 1):
        charged = [call for call in calls if call.charged_by == side]
        totals.append(root_of(_call_leaves(charged, secret)))
        lines.append(_sum_lines(StatementLine(call.destination, 1, call.seconds, call.amount) for call in charged))
    return _make_statement(period, totals, lines, secret)


def merge_day_statements(
    period: StatementPeriod, days: Sequence[StatementWithLines], secret: bytes
) -> StatementWithLines:
    """Return the statement of a longer period from the statements of its days, which must be sorted.

    Raises FieldError if a day is not in the period or not in order.
    """
    last = period.first_day - 1
    for account in days:
        day = account.statement.period
        if day.first_day <= last or day.last_day > period.last_day or _without_days(day) != _without_days(period):
            raise FieldError("no day of this period, or not in order", where="days", actual=day.first_day)
        last = day.last_day
    totals = [root_of([account.statement.charges[side].total for account in days]) for side in (0, 1)]
    lines = [_sum_lines(line for account in days for line in account.lines[side]) for side in (0, 1)]
    return _make_statement(period, totals, lines, secret)


# -- proofs of single calls ----------------------------------------------------------------------------------------


def prove_call(
    record: str, calls: Sequence[PricedCall], secret: bytes, *, days: Sequence[Statement] = (), day: int = 0
) -> CallProof:
    """Return the proof that a call is part of a statement's total.

    record: the record of the call, as ``TX_ID/INDEX``. calls, secret: all calls of the day, and the secret of its
    statement. days, day: for a statement of several days, the statements of all days, and the index of the call's day.
    Raises KeyError if no call has this record.
    """
    call = next((call for call in calls if call.record == record), None)
    if call is None:
        raise KeyError(record)
    leaves = _call_leaves([each for each in calls if each.charged_by == call.charged_by], secret)
    above = path_of([each.charges[call.charged_by].total for each in days], day) if days else []
    ((salt, seconds, amount),) = _split_between_leaves([call], secret)
    tx_id, _, index = record.partition("/")
    side: Literal[0, 1] = 1 if call.charged_by else 0
    values = bytes.fromhex(tx_id), int(index), call.destination, call.seconds, call.amount
    proof = CallProof(side, *values, salt, seconds, amount, [[], []])
    paths = [path_of(leaves, leaves.index(leaf)) + above for leaf in _proof_leaves(proof)]
    return CallProof(side, *values, salt, seconds, amount, paths)


def verify_call_proof(proof: CallProof, statement: Statement) -> None:
    """Check a proof that a call is part of the total of a statement. Raises InvalidProof."""
    if proof.first_seconds > proof.seconds or proof.first_amount > proof.amount:
        raise InvalidProof("a part of the call is more than the call", where="first_seconds, first_amount")
    total = statement.charges[proof.charged_by].total
    for number, (leaf, path) in enumerate(zip(_proof_leaves(proof), proof.paths, strict=True)):
        root = root_from_path(leaf, path)
        if root != total:
            raise InvalidProof(
                "the call is not in this total", where=f"paths[{number}]", expected=total.digest, actual=root.digest
            )


def _proof_leaves(proof: CallProof) -> list[SumNode]:
    """Return the two leaves of the Merkle tree into which the call of a proof is split."""
    content = _leaf_content(proof.salt, proof.tx_id, proof.index, proof.destination)
    first = (1, proof.first_seconds, proof.first_amount)
    second = (0, proof.seconds - proof.first_seconds, proof.amount - proof.first_amount)
    return [make_leaves([content], [sums])[0] for sums in (first, second)]


def _call_leaves(calls: Sequence[PricedCall], secret: bytes) -> list[SumNode]:
    contents, sums = list[bytes](), list[tuple[int, int, int]]()
    for call, (salt, seconds, amount) in zip(calls, _split_between_leaves(calls, secret), strict=True):
        tx_id, _, index = call.record.partition("/")
        contents += [_leaf_content(salt, bytes.fromhex(tx_id), int(index), call.destination)] * 2
        sums += [(1, seconds, amount), (0, call.seconds - seconds, call.amount - amount)]
    return make_leaves(contents, sums)


def _leaf_content(salt: bytes, tx_id: bytes, index: int, destination: str) -> bytes:
    return encode([salt, tx_id, index, destination])


def _split_between_leaves(calls: Sequence[PricedCall], secret: bytes) -> list[tuple[bytes, int, int]]:
    """Split each call's seconds and amount at random between two leaves of the Merkle tree.

    Returns for each call the salt of its leaves, and the seconds and amount in the first one.
    """
    drawn = hmac_each(secret, b"call", [call.record.encode() for call in calls], 32)
    return [
        (
            each[:_SALT_BYTES],
            int.from_bytes(each[_SALT_BYTES:-_SHARE_BYTES]) % (call.seconds + 1),
            int.from_bytes(each[-_SHARE_BYTES:]) % (call.amount + 1),
        )
        for call, each in zip(calls, drawn, strict=True)
    ]


# -- lines and totals ----------------------------------------------------------------------------------------------


def _make_statement(
    period: StatementPeriod, totals: Sequence[SumNode], lines: Sequence[list[StatementLine]], secret: bytes
) -> StatementWithLines:
    charges = [Charge(totals[side], _lines_digest(secret, side, lines[side])) for side in (0, 1)]
    return StatementWithLines(
        Statement(1, hmac_sha256(secret, b"statement"), period, charges, []), (lines[0], lines[1])
    )


def _lines_digest(secret: bytes, side: int, lines: Sequence[StatementLine]) -> bytes:
    """Return the digest of the totals by destination. It is salted, so that nobody can find the totals by trying."""
    return sha256(_LINES + encode([hmac_sha256(secret, b"lines"), side, lines])).digest()


def _sum_lines(lines: Iterable[StatementLine]) -> list[StatementLine]:
    """Return one line for each destination, with the totals of its lines."""
    sums: dict[str, tuple[int, int, int]] = {}
    for line in lines:
        calls, seconds, amount = sums.get(line.destination, (0, 0, 0))
        sums[line.destination] = calls + line.calls, seconds + line.seconds, amount + line.amount
    return [StatementLine(destination, *sums[destination]) for destination in sorted(sums)]


def _without_days(period: StatementPeriod) -> tuple[object, ...]:
    return period.chain_id, period.members, period.agreement, period.made_by, period.currency
