"""Checks a transaction when it arrives, before it is in a block: its bytes, its signature and its records.

The result is a summary, which is all that ``ledger.state.block_eligibility`` needs to check the transaction for a
block.

Source: docs/spec/protocol.md, "Transaction".
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from functools import lru_cache, partial
from typing import TYPE_CHECKING, NamedTuple, Protocol

import msgspec

from ledger import merkle
from ledger.block import EMPTY_TOTALS, MosTotal, Totals, TxId, sum_totals, totals_of
from ledger.cdr import RECORD_BYTES_MAX, CallRecord, read_records, record_key_prefix, record_keys_of_calls
from ledger.codec import Wire, decode
from ledger.crypto import is_valid_signature, key_id_of, tagged_hash
from ledger.emergency_priority import are_all_emergency
from ledger.errors import (
    BadSignature,
    EncodingError,
    FieldError,
    InvalidTransaction,
    LedgerError,
    RuleViolation,
    UnusableTransaction,
)
from ledger.rules.base import Violation
from ledger.rules.record_checks_in_c import (
    check_records_in_c,
    check_short_transactions,
    split_transaction,
    start_record_check,
)
from ledger.state.protocol_versions import LATER_PROTOCOL_HINT, is_in_use, read_payload, role_of, shorten_payload
from ledger.state.state import State
from ledger.state_entries import KeyEntry
from ledger.transaction import (
    LIFETIME_MS_MAX,
    TRANSACTION_BYTES_MAX,
    Envelope,
    Kind,
    Transaction,
    read_envelopes,
    tx_id_of,
)
from ledger.util.time_units import MINUTE_MS

if TYPE_CHECKING:
    from ledger import _records

EDGE_MS = 5_000
"""A second record of a call may differ this much in its setup time and still be found as a duplicate."""


CHUNK_RECORDS = 50
"""Records that Python checks in one step. For the costliest streaming sessions, that takes about 15 ms."""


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

    # A rule set that ``ledger.rules.record_checks_in_c`` can apply also has a ``plan`` attribute.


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
    running: RunningCheck | None = None,
) -> CheckSteps:
    """Check a transaction as ``check_transaction`` does, with pauses in which a node can do other work.

    running: the result of ``begin_check``, if that was called.
    """
    usual = (
        check_without_signature(raw, chain_id=chain_id, key_of=key_of, rules=rules)
        if running is None
        else running.finish()
    )
    if usual is not None:
        return usual.verified(is_valid)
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
        raise _bad_signature(transaction.signature)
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


class UnverifiedTransaction(NamedTuple):
    """A transaction that passed all other checks, but whose signature was not verified yet."""

    tx: CheckedTransaction
    public_key: bytes
    signature: bytes

    def verified(self, is_valid: Callable[[bytes, bytes, bytes], bool] = is_valid_signature) -> CheckedTransaction:
        """Verify the signature, and return the transaction. Raises BadSignature."""
        if not is_valid(self.public_key, self.tx.tx_id, self.signature):
            raise _bad_signature(self.signature)
        return self.tx


def check_without_signature(
    raw: bytes, *, chain_id: bytes, key_of: KeyOf, rules: Rules
) -> UnverifiedTransaction | None:
    """Check a transaction of call records with the C module, except for its signature.

    Returns None if the transaction is invalid, or if the C module cannot check it. Then ``check_transaction`` has to
    check it, which takes several times as long.
    """
    begun = begin_check(raw, chain_id=chain_id, key_of=key_of, rules=rules, in_thread=False)
    return None if begun is None else begun.finish()


class RunningCheck(NamedTuple):
    """The check of a transaction that was started and may still run in a worker thread; ``finish`` waits for it."""

    rules: Rules
    envelope: Envelope
    tx_id: TxId
    size: int
    public_key: bytes
    signature: bytes
    summary: Callable[[], _records.Summary | None]

    def finish(self) -> UnverifiedTransaction | None:
        """Wait for the worker, and return the result of ``check_without_signature``."""
        found = self.summary()
        if found is None:
            return None
        tx = _make_checked_transaction(self.envelope, self.tx_id, self.size, self.rules, found)
        return UnverifiedTransaction(tx, self.public_key, self.signature)


def _make_checked_transaction(
    envelope: Envelope, tx_id: TxId, size: int, rules: Rules, summary: _records.Summary
) -> CheckedTransaction:
    sums, mos, minutes, has_repeats, first_end_ms, last_end_ms, is_urgent = summary
    return CheckedTransaction(
        tx_id=tx_id,
        envelope=envelope,
        size=size,
        totals=Totals(envelope.item_count, 0, *sums, [MosTotal(*one) for one in mos]),
        minutes=tuple([RecordKeysOfMinute(*one) for one in minutes]),
        has_repeats=has_repeats,
        first_end_ms=first_end_ms,
        last_end_ms=last_end_ms,
        rule_set=rules.rule_set_id,
        version=rules.version,
        is_urgent=is_urgent,
    )


def begin_check(
    raw: bytes, *, chain_id: bytes, key_of: KeyOf, rules: Rules, in_thread: bool = True
) -> RunningCheck | None:
    """Start to check a transaction like ``check_without_signature``.

    Returns None if the transaction is clearly invalid, or if the C module cannot check it. Then ``check_transaction``
    has to check it.
    in_thread: check the records in a worker thread.
    """
    plan = getattr(rules, "plan", None)
    if plan is None or len(raw) > TRANSACTION_BYTES_MAX:
        return None
    opened = split_transaction(raw)
    if opened is None:
        return None
    encoded, signature, begin, count = opened
    (envelope,) = read_envelopes([encoded])
    public_key = _signer_of(envelope, count, chain_id=chain_id, key_of=key_of, rules=rules)
    if envelope is None or public_key is None:
        return None
    look = start_record_check if in_thread else partial(partial, check_records_in_c)
    summary = look(plan, raw, begin, count, root=envelope.items_root, key_prefix=record_key_prefix(envelope.member_id))
    return RunningCheck(
        rules=rules,
        envelope=envelope,
        tx_id=TxId(tagged_hash("tx", encoded)),
        size=len(raw),
        public_key=public_key,
        signature=signature,
        summary=summary,
    )


def check_together(
    raws: Sequence[bytes], *, chain_id: bytes, key_of: KeyOf, rules: Rules
) -> list[CheckedTransaction | None]:
    """Check several short transactions, and return the summary of each valid one.

    None stands for a transaction that is invalid, or that the C module cannot check. Then ``check_transaction`` has to
    check it.
    """
    results: list[CheckedTransaction | None] = [None] * len(raws)
    plan = getattr(rules, "plan", None)
    looked = [] if plan is None else check_short_transactions(plan, [*raws])
    found = [(index, one) for index, one in enumerate(looked) if one is not None]
    for (index, one), envelope in zip(found, read_envelopes([one[0] for _, one in found]), strict=True):
        _, signature, tx_id, count, summary = one
        public_key = _signer_of(envelope, count, chain_id=chain_id, key_of=key_of, rules=rules)
        if envelope is not None and public_key is not None and is_valid_signature(public_key, tx_id, signature):
            results[index] = _make_checked_transaction(envelope, TxId(tx_id), len(raws[index]), rules, summary)
    return results


def _signer_of(envelope: Envelope | None, count: int, *, chain_id: bytes, key_of: KeyOf, rules: Rules) -> bytes | None:
    """Return the public key that must have signed a transaction of ``count`` records.

    None if the envelope is invalid or of another kind, or its key may not sign records of this member.
    """
    if envelope is None:
        return None
    try:
        check_envelope_fields(envelope, count, chain_id=chain_id, version=rules.version)
    except LedgerError:
        return None
    key = key_of(envelope.key_id)
    if (
        envelope.kind is not Kind.RECORDS
        or key is None
        or not _may_sign_records(key, envelope.key_id, envelope.member_id)
    ):
        return None
    return key.public_key


def _check_transaction_of_records(
    envelope: Envelope, tx_id: TxId, size: int, items: Sequence[bytes], rules: Rules
) -> CheckSteps:
    """Check the records of a transaction, and return its summary. Raises as ``check_records`` does."""
    totals = []
    keys: list[bytes] = []
    groups: _Groups = {}
    ends_ms: list[int] = []
    is_urgent = False
    for records in _valid_record_chunks(items, rules):
        chunk_keys = record_keys(envelope.member_id, records)
        _group_by_minute(groups, chunk_keys, records)
        keys += chunk_keys
        totals.append(totals_of(records))
        ends_ms += [record.end_ms for record in records]
        is_urgent = len(items) == len(records) and are_all_emergency(records)
        if len(keys) < len(items):
            yield
    return CheckedTransaction(
        tx_id=tx_id,
        envelope=envelope,
        size=size,
        totals=sum_totals(totals),
        minutes=tuple(RecordKeysOfMinute(minute, *map(frozenset, group)) for minute, group in sorted(groups.items())),
        has_repeats=len(set(keys)) != len(keys),
        first_end_ms=min(ends_ms),
        last_end_ms=max(ends_ms),
        rule_set=rules.rule_set_id,
        version=rules.version,
        is_urgent=is_urgent,
    )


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


@lru_cache(maxsize=4096)
def _may_sign_records(key: KeyEntry, key_id: bytes, member_id: str) -> bool:
    """Return whether ``key`` has the id ``key_id``, and may sign transactions with records of ``member_id``."""
    role = role_of(Kind.RECORDS)
    return key.member_id == member_id and bool(key.roles & role) and key_id_of(key.public_key) == key_id


def _may_sign(key: KeyEntry, envelope: Envelope) -> bool:
    return key.member_id == envelope.member_id and bool(key.roles & role_of(envelope.kind))


def _bad_signature(signature: bytes) -> BadSignature:
    return BadSignature("invalid signature", where="signature", actual=signature)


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


def record_keys(member_id: str, records: Sequence[CallRecord]) -> list[bytes]:
    """Return the record key of each record of one member."""
    return record_keys_of_calls(member_id, [(record.call_commitment, record.leg) for record in records])


_Groups = dict[int, tuple[list[bytes], list[bytes], list[bytes]]]
"""For each setup minute: all record keys, those near the minute before, and those near the minute after."""


def _group_by_minute(groups: _Groups, keys: Sequence[bytes], records: Sequence[CallRecord]) -> None:
    """Add the record keys of records to the groups of the minutes in which their calls were set up."""
    for key, record in zip(keys, records, strict=True):
        setup_ms = record.setup_ms
        minute = setup_ms // MINUTE_MS
        group = groups[minute] if minute in groups else groups.setdefault(minute, ([], [], []))
        group[0].append(key)
        offset_ms = setup_ms % MINUTE_MS
        if offset_ms < EDGE_MS and minute:
            group[1].append(key)
        elif offset_ms >= MINUTE_MS - EDGE_MS:
            group[2].append(key)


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
