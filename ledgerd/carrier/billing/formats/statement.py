"""Statements: what two carriers owe each other for a day or a longer period, by the records of one of them.

A statement has only totals, and the chain only its digest. The carriers also have totals by destination, and can prove
that a single call is part of a total (``sum_tree``).

The talk time of each call is rounded up to seconds. Amounts are sums of call prices; they are rounded when billed.

Source: docs/spec/protocol.md, "Statements".
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Final, Literal

from msgspec import Meta

from ledger.codec import U32, Bytes32, Count, MemberId, Wire, encode
from ledger.crypto import hmac_sha256
from ledger.errors import FieldError, InvalidProof
from ledger.state.agreements import pair_of
from ledger.state_entries import AgreementNumber, Day
from ledgerd.carrier.billing.formats import sum_tree
from ledgerd.carrier.billing.formats.call_trees import build_call_trees
from ledgerd.carrier.billing.formats.price_lists import Destination
from ledgerd.carrier.billing.formats.sum_tree import (
    SALT_BYTES,
    CallRow,
    SumNode,
    make_leaves,
    root_from_path,
    split_call,
    unpack_node,
)
from ledgerd.rating.periods import DAYS_MAX, Days

CREDITS_MAX: Final = 64
_STATEMENT = b"ledgerd/settlement/statement/1\0"
_LINES = b"ledgerd/settlement/lines/1\0"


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
    currency: Annotated[str, Meta(pattern=r"^[A-Z]{3}\Z", max_length=3, description="a currency such as EUR")]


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


class StatementWithSecret(Wire, frozen=True):
    """A statement, with the secret by which a carrier can prove that a call is part of its totals.

    The salts of the statement's digests are derived from this secret.
    """

    statement: Statement
    secret: Bytes32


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
    salt: Annotated[bytes, Meta(min_length=SALT_BYTES, max_length=SALT_BYTES)]
    first_seconds: Count
    """The seconds in the first of the call's two leaves; the others are in the second."""
    first_amount: Count
    paths: Annotated[list[sum_tree.Path], Meta(min_length=2, max_length=2)]


def new_period(
    chain_id: bytes, made_by: str, partner: str, *, agreement: int, days: Days, currency: str
) -> StatementPeriod:
    """Return the period for a statement by the records of member ``made_by``.

    days: the first and the last day. Raises FieldError for more than DAYS_MAX days.
    """
    first, last = days
    if not first <= last < first + DAYS_MAX:
        raise FieldError("invalid statement period", where="last_day", expected=f"1 to {DAYS_MAX} days", actual=last)
    pair = pair_of(made_by, partner)
    return StatementPeriod(
        chain_id=chain_id,
        members=list(pair),
        agreement=agreement,
        made_by=0 if pair[0] == made_by else 1,
        first_day=first,
        last_day=last,
        currency=currency,
    )


def statement_digest(statement: Statement) -> bytes:
    """Return the digest of a statement, which the carriers record on the chain."""
    return sha256(_STATEMENT + encode(statement)).digest()


def _day_secrets(period: StatementPeriod, secret: bytes) -> list[bytes]:
    """Return the secret of each day of a statement."""
    days = range(period.first_day, period.last_day + 1)
    return [secret] if len(days) == 1 else [_day_secret(secret, day) for day in days]


def _day_secret(secret: bytes, day: int) -> bytes:
    return hmac_sha256(secret, b"day" + day.to_bytes(4))


def make_day_roots(day: int, calls: Iterable[list[CallRow]], secret: bytes, directory: Path) -> list[SumNode]:
    """Return each carrier's root of one day, for any statement of several days with this secret. Raises StoreError."""
    return build_call_trees(calls, [_day_secret(secret, day)], directory).totals


def make_statement(
    period: StatementPeriod,
    calls: Iterable[list[CallRow]],
    lines: Sequence[Sequence[StatementLine]],
    secret: bytes,
    directory: Path | None = None,
    *,
    day_roots: Mapping[int, Sequence[SumNode]] | None = None,
) -> Statement:
    """Return the statement of some calls, without credits. Raises StoreError.

    calls: in batches. lines: the totals by destination that each carrier charges. secret: 32 random bytes, from which
    all salts are derived; the partner gets them with the statement. directory: for a temporary file.
    day_roots: from ``make_day_roots``, for the days that ``calls`` leaves out.
    """
    known_roots = {
        2 * (day - period.first_day) + side: root
        for day, roots in (day_roots or {}).items()
        for side, root in enumerate(roots)
    }
    totals = build_call_trees(calls, _day_secrets(period, secret), directory, known_roots=known_roots).totals
    charges = [Charge(totals[side], _lines_digest(secret, side, lines[side])) for side in (0, 1)]
    return Statement(1, hmac_sha256(secret, b"statement"), period, charges, [])


def _lines_digest(secret: bytes, side: int, lines: Sequence[StatementLine]) -> bytes:
    """Return the digest of the totals by destination. It is salted, so that nobody can find the totals by trying."""
    ordered = sorted(lines, key=lambda line: line.destination)
    return sha256(_LINES + encode([hmac_sha256(secret, b"lines"), side, ordered])).digest()


# -- proofs of single calls ----------------------------------------------------------------------------------------


def prove_calls(
    statement: Statement,
    calls: Iterable[list[CallRow]],
    secret: bytes,
    records: Collection[str],
    directory: Path | None = None,
) -> dict[str, CallProof]:
    """Return proofs that the calls with some records are part of a statement's totals, by record. Raises StoreError.

    calls: all calls of the statement. Those of a carrier get no proofs if they result in another total.
    """
    secrets = _day_secrets(statement.period, secret)
    proofs = {}
    trees = build_call_trees(calls, secrets, directory, records)
    for (tree, record, destination, seconds, amount), paths in trees.proven:
        side: Literal[0, 1] = 1 if tree % 2 else 0
        if trees.totals[side] == statement.charges[side].total:
            tx_id, _, index = record.partition("/")
            values = bytes.fromhex(tx_id), int(index), destination, seconds, amount
            proofs[record] = CallProof(side, *values, *split_call(secrets[tree // 2], record, seconds, amount), paths)
    return proofs


def verify_call_proof(proof: CallProof, statement: Statement) -> None:
    """Check a proof that a call is part of the total of a statement. Raises InvalidProof."""
    if proof.first_seconds > proof.seconds or proof.first_amount > proof.amount:
        raise InvalidProof("must not exceed the call's total seconds and amount", where="first_seconds, first_amount")
    total = statement.charges[proof.charged_by].total
    content = proof.salt, proof.tx_id, proof.index, proof.destination
    leaves = make_leaves(content, (proof.seconds, proof.amount), (proof.first_seconds, proof.first_amount))
    for number, (leaf, path) in enumerate(zip(leaves, proof.paths, strict=True)):
        root = root_from_path(unpack_node(leaf), path)
        if root != total:
            raise InvalidProof(
                "the call is not included in this total",
                where=f"paths[{number}]",
                expected=total.digest,
                actual=root.digest,
            )
