"""Checks a transaction when it arrives, before it is in a block: its bytes, its signature and its records.

The result is a summary, which is all that ``ledger.state.block_eligibility`` needs to check the transaction for a
block.

Source: docs/spec/protocol.md, "Transaction".
"""

from collections.abc import Callable, Generator, Iterator, Sequence
from typing import Protocol

import msgspec

from ledger import merkle
from ledger.block import EMPTY_TOTALS, Totals, TxId
from ledger.cdr import RECORD_BYTES_MAX, CallRecord, read_records
from ledger.codec import Wire, decode
from ledger.compiled import load_compiled
from ledger.crypto import is_valid_signature, key_id_of
from ledger.errors import (
    BadSignature,
    EncodingError,
    FieldError,
    InvalidTransaction,
    RuleViolation,
    UnusableTransaction,
)
from ledger.record_summary import RecordSummary, summarise
from ledger.rules.base import Violation
from ledger.state.protocol_versions import LATER_PROTOCOL_HINT, is_in_use, read_payload, role_of, shorten_payload
from ledger.state.state import State
from ledger.state_entries import KeyEntry
from ledger.transaction import (
    LIFETIME_MS_MAX,
    TRANSACTION_BYTES_MAX,
    Envelope,
    Kind,
    Transaction,
    tx_id_of,
)

CHUNK_RECORDS = 50
"""Records that the uncompiled rules check in one step. For the costliest streaming sessions, that takes about 15 ms."""


KeyOf = Callable[[bytes], KeyEntry | None]
"""Returns the entry of a key by its id, also if it is revoked; None for an unknown key."""


class Rules(Protocol):
    """The methods of a compiled rule set that validation needs."""

    rule_set_id: bytes
    version: int
    """Protocol version of the chain."""

    def check_record(self, record: CallRecord) -> Violation | None:
        """Return the first violation of a record, or None."""

    def are_all_valid(self, records: Sequence[CallRecord]) -> bool:
        """Return whether all records are valid."""

    # A rule set that can check the views of ``ledger.compiled`` also has the attribute ``view_checks``.


class RecordKeysOfMinute(msgspec.Struct, frozen=True, gc=False):
    """Record keys of one transaction whose calls were set up in the same minute, which is counted from 1970."""

    minute: int
    keys: frozenset[bytes]
    near_previous: frozenset[bytes]
    """Keys of calls set up within EDGE_MS after the minute's start: a duplicate may be in the minute before. Empty in
    minute 0."""
    near_next: frozenset[bytes]


class CheckedTransaction(msgspec.Struct, frozen=True, gc=False):
    """The summary of a transaction that passed all checks which do not depend on its block.

    Attributes:
        size: bytes of the encoded transaction.
        totals: of its records, as if there were no duplicates.
        minutes: record keys by setup minute, ascending.
        has_repeats: whether two of its records have the same key.
        first_end_ms, last_end_ms: the earliest and the latest end of a call.
        rule_set: id of the rule set that it was checked under.
        version: protocol version that it was checked under.
        payload: its change to the state; None for records.
        is_urgent: whether it has only emergency calls, see ``ledger.emergency_priority``.
    """

    tx_id: TxId
    envelope: Envelope
    size: int
    totals: Totals
    minutes: tuple[RecordKeysOfMinute, ...]
    has_repeats: bool
    first_end_ms: int
    last_end_ms: int
    rule_set: bytes
    version: int
    payload: Wire | None = None
    is_urgent: bool = False

    def is_checked_for(self, state: State) -> bool:
        """Return whether the checks also hold for the next block after ``state``.

        The rule set must be the same, and the protocol version the same or an earlier one.
        """
        return self.rule_set == state.rule_set and self.version <= state.protocol.version

    @property
    def record_count(self) -> int:
        """Return the number of records in the transaction."""
        return self.envelope.item_count if self.payload is None else 0


def check_transaction(
    raw: bytes,
    *,
    chain_id: bytes,
    key_of: KeyOf,
    rules: Rules,
    is_valid: Callable[[bytes, bytes, bytes], bool] = is_valid_signature,
) -> CheckedTransaction:
    """Check an encoded transaction before it is in a block, and return its summary.

    is_valid: returns whether a signature is by a public key over a digest.
    Raises InvalidTransaction or EncodingError if nobody may forward the transaction, and UnusableTransaction if the key
    is unknown: it may have been admitted in a block that this node lacks.
    """
    return finish_steps(check_in_steps(raw, chain_id=chain_id, key_of=key_of, rules=rules, is_valid=is_valid))


type CheckSteps = Generator[None, None, CheckedTransaction]
"""A check that pauses between chunks of records. It returns and raises as ``check_transaction`` does."""


def finish_steps(steps: CheckSteps) -> CheckedTransaction:
    """Do the remaining steps of a check, and return its result."""
    try:
        while True:
            next(steps)
    except StopIteration as finished:
        tx: CheckedTransaction = finished.value
        return tx


def check_in_steps(
    raw: bytes,
    *,
    chain_id: bytes,
    key_of: KeyOf,
    rules: Rules,
    is_valid: Callable[[bytes, bytes, bytes], bool] = is_valid_signature,
) -> CheckSteps:
    """Check a transaction as ``check_transaction`` does, with pauses in which a node can do other work."""
    # [REJECT] The transaction does not exceed the size limit
    if len(raw) > TRANSACTION_BYTES_MAX:
        raise FieldError(
            "the transaction is too large",
            where="transaction",
            expected=f"<= {TRANSACTION_BYTES_MAX} bytes",
            actual=len(raw),
        )
    # [REJECT] The encoding is canonical and every field is in its bounds
    transaction = decode(raw, Transaction)
    envelope = transaction.envelope
    tx_id = tx_id_of(envelope)
    check_envelope(transaction, chain_id=chain_id, version=rules.version)
    key = key_of(envelope.key_id)
    # [IGNORE] The signing key is known here and has the role. The block's check decides whether it is still active
    if key is None or not _may_sign(key, envelope):
        raise wrong_key_error(envelope)
    # [REJECT] The transaction is signed by that key
    if key_id_of(key.public_key) != envelope.key_id or not is_valid(key.public_key, tx_id, transaction.signature):
        raise BadSignature("invalid signature", where="signature", actual=transaction.signature)
    if envelope.kind is not Kind.RECORDS:
        payload = read_payload(envelope.kind, transaction.items, chain_id, is_valid, version=rules.version)
        created = envelope.created_ms
        return CheckedTransaction(
            tx_id=tx_id,
            envelope=envelope,
            size=len(raw),
            totals=EMPTY_TOTALS,
            minutes=(),
            has_repeats=False,
            first_end_ms=created,
            last_end_ms=created,
            rule_set=rules.rule_set_id,
            version=rules.version,
            payload=shorten_payload(envelope.kind, payload),
        )
    return (yield from _check_transaction_of_records(envelope, tx_id, len(raw), transaction.items, rules))


def _check_transaction_of_records(
    envelope: Envelope, tx_id: TxId, size: int, items: Sequence[bytes], rules: Rules
) -> CheckSteps:
    """Check the records of a transaction, and return its summary. Raises as ``check_records`` does."""
    summary = summarise_if_valid(envelope.member_id, items, rules)
    if summary is None:
        records: list[CallRecord] = []
        for chunk in _valid_record_chunks(items, rules):
            records += chunk
            if len(records) < len(items):
                yield
        summary = summarise(envelope.member_id, records)
    minutes = [
        RecordKeysOfMinute(minute, frozenset(keys), frozenset(near_previous), frozenset(near_next))
        for minute, (keys, near_previous, near_next) in sorted(summary.keys_by_minute.items())
    ]
    return CheckedTransaction(
        tx_id=tx_id,
        envelope=envelope,
        size=size,
        totals=summary.totals,
        minutes=tuple(minutes),
        has_repeats=summary.has_repeats,
        first_end_ms=summary.first_end_ms,
        last_end_ms=summary.last_end_ms,
        rule_set=rules.rule_set_id,
        version=rules.version,
        is_urgent=summary.is_urgent,
    )


def summarise_if_valid(member_id: str, items: Sequence[bytes], rules: Rules) -> RecordSummary | None:
    """Return the summary of encoded records if the compiled rules find them valid; 1,000 take about 3 ms.

    None says nothing about the records: the uncompiled rules then have to check them.
    """
    checks = getattr(rules, "view_checks", None)
    if checks is None:
        return None
    try:
        views = load_compiled("views").read_views(items, rules.version)
        for check in checks:
            if check(views) is not None:
                return None
        summary: RecordSummary = load_compiled("record_summary").summarise(member_id, views)
    except Exception:  # noqa: BLE001 - after an overflow or any other error, the uncompiled rules decide
        return None
    return summary


def _valid_record_chunks(items: Sequence[bytes], rules: Rules) -> Iterator[list[CallRecord]]:
    """Check the records of a transaction, and yield them CHUNK_RECORDS at a time. Raises as ``check_records`` does."""
    for first in range(0, len(items), CHUNK_RECORDS):
        try:
            records = read_records(items[first : first + CHUNK_RECORDS], rules.version)
        except EncodingError:
            records = []
        if not records or not rules.are_all_valid(records):
            # All records are decoded again together, so that the error does not depend on the size of the chunks.
            yield check_records(items, rules, valid_count=first)[first:]
            return
        yield records


def _may_sign(key: KeyEntry, envelope: Envelope) -> bool:
    return key.member_id == envelope.member_id and bool(key.roles & role_of(envelope.kind))


def check_envelope(transaction: Transaction, *, chain_id: bytes, version: int) -> None:
    """Check whether the envelope of a transaction fits its items and the chain. Raises InvalidTransaction."""
    check_envelope_fields(transaction.envelope, len(transaction.items), chain_id=chain_id, version=version)
    if transaction.envelope.items_root != merkle.root_of(transaction.items):
        raise InvalidTransaction("the items do not match the signed root", where="envelope.items_root")


def check_envelope_fields(envelope: Envelope, count: int, *, chain_id: bytes, version: int) -> None:
    """Check everything in a transaction's envelope except the Merkle root of its items. Raises InvalidTransaction.

    count: how many items the transaction really has.
    """
    # [REJECT] The transaction is for this chain
    if envelope.chain_id != chain_id:
        raise InvalidTransaction(
            "the transaction is for a different chain",
            where="envelope.chain_id",
            expected=chain_id,
            actual=envelope.chain_id,
        )
    # [REJECT] The transaction's kind exists in this protocol version
    if not is_in_use(envelope.kind, version):
        raise InvalidTransaction(
            "this transaction kind is not enabled on this chain",
            where="envelope.kind",
            expected=", ".join(kind.name.lower() for kind in Kind if is_in_use(kind, version)),
            hint=LATER_PROTOCOL_HINT,
        )
    # [REJECT] The transaction expires after its creation, and within the longest allowed lifetime
    if not 0 < envelope.expires_ms - envelope.created_ms <= LIFETIME_MS_MAX:
        raise InvalidTransaction(
            "invalid transaction lifetime",
            where="envelope.expires_ms",
            expected=f"1 to {LIFETIME_MS_MAX} ms after created_ms",
            actual=envelope.expires_ms - envelope.created_ms,
        )
    # [REJECT] The number of items is the one in the signed envelope
    if envelope.item_count != count:
        raise InvalidTransaction(
            "wrong number of items", where="envelope.item_count", expected=count, actual=envelope.item_count
        )


def check_records(items: Sequence[bytes], rules: Rules, *, valid_count: int = 0) -> list[CallRecord]:
    """Decode and check the records of a transaction. Raises EncodingError or RuleViolation naming item and field.

    valid_count: how many of the first records are already known to follow the rules.
    """
    # [REJECT] No record exceeds the size limit
    if max(map(len, items)) > RECORD_BYTES_MAX:
        index = next(i for i, item in enumerate(items) if len(item) > RECORD_BYTES_MAX)
        raise FieldError(
            "record too large",
            where=f"items[{index}]",
            expected=f"at most {RECORD_BYTES_MAX} bytes",
            actual=len(items[index]),
        )
    # [REJECT] Every record is canonical and within its bounds
    records = read_records(items, rules.version, where="items")
    check = rules.check_record
    for index, record in enumerate(records[valid_count:], valid_count):
        violation = check(record)
        # [REJECT] No record contradicts itself
        if violation is not None:
            raise RuleViolation(
                violation.message,
                rule=violation.rule,
                where=f"items[{index}].{violation.field}",
                expected=violation.bound,
                actual=violation.value,
            )
    return records


def wrong_key_error(envelope: Envelope) -> UnusableTransaction:
    """Return the error for a transaction that its key may not sign."""
    role = (role_of(envelope.kind).name or "").lower()
    return UnusableTransaction(
        f"the key is not authorised to {_VERBS.get(envelope.kind, role)} for this member",
        where="envelope.key_id",
        expected=f"an active {role} key of {envelope.member_id}",
        actual=envelope.key_id,
    )


_VERBS = {Kind.EVIDENCE: "accuse", Kind.AMEND: "enact decisions"}
