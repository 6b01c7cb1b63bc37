"""Second, independent implementation of the audit: agreements, statements and disputes between two members.

Source: docs/spec/protocol.md, "Agreements and letters", "Statements and disputes".
"""

from calendar import monthrange
from datetime import UTC, datetime
from typing import Any

from ledgerd.audit.reference.hashes import is_signature_valid, load_key, tagged_hash
from ledgerd.audit.reference.state import GOVERN, State
from ledgerd.audit.reference.structs import (
    AGREEMENT_ENTRY,
    DISPUTE_ENTRY,
    DISPUTE_STATE,
    MAILBOX_ENTRY,
    STATED_PERIOD,
    STATEMENT_ENTRY,
)
from ledgerd.audit.reference.wire import Refused, expect

# Kinds of transactions since protocol version 2: agreements, encrypted messages, and members' keys for messages.
AGREEMENT = 10
LETTER = 11
MAILBOX = 12
DAY_MS = 86_400_000


def check_keys(kind: int, payload: Any) -> None:
    """Check that the public keys in an agreement, or a member's key for messages, are valid. Raises Refused."""
    if kind == MAILBOX:
        keys = {"public_key": payload.public_key}
    else:
        accepted = payload.accepted
        keys = {"accepted.offer.public_key": accepted.offer.public_key} if accepted else {}
        if accepted and accepted.offer.disputes.arbiter:
            keys["accepted.offer.disputes.arbiter"] = accepted.offer.disputes.arbiter
        keys |= {"accepted.public_key": accepted.public_key} if accepted else {}
    for where, key in keys.items():
        if key is not None and load_key(key) is None:
            raise Refused(where, "invalid P-256 public key")
    if kind == AGREEMENT and keys and keys["accepted.public_key"] == keys["accepted.offer.public_key"]:
        raise Refused("accepted.public_key", "must differ from the proposer's key")


def messages_fit_in_block(senders: list[str]) -> bool:
    """Return whether one block may contain encrypted messages by these senders: at most 32, and 4 by each."""
    return len(senders) <= 32 and all(senders.count(name) <= 4 for name in senders)


def apply_agreement(state: State, envelope: Any, payload: Any, time_ms: int) -> None:
    """Apply an agreement, an encrypted message, or a member's key for such messages to the state.

    time_ms: time of the block. Raises Refused.
    """
    own = envelope.member_id
    if not state.get("member", own):
        raise Refused("envelope.member_id", "the sender is not a member")
    if envelope.kind == MAILBOX:
        if payload.public_key is None and not state.get("mailbox", own):
            raise Refused("public_key", "the member has no mailbox to remove")
        state.put(("mailbox", own), MAILBOX_ENTRY(payload.public_key) if payload.public_key else None)
        return
    other = payload.member_id
    if other == own or not state.get("member", other):
        raise Refused("member_id", "the partner must be another member")
    if envelope.kind == LETTER:
        for name, where in ((own, "sender_key"), (other, "addressee_key")):
            if state.get("mailbox", name) != (getattr(payload, where),):
                raise Refused(where, "the key is not this member's current mailbox key")
    elif payload.accepted is None:
        _end_agreement(state, ("agreement", *sorted((own, other))), time_ms)
    else:
        _accept_offer(state, own, other, payload.accepted, envelope.chain_id, time_ms)


def _end_agreement(state: State, key: tuple[str, ...], time_ms: int) -> None:
    entry = state.get(*key)
    if entry is None or entry.last_day is not None:
        raise Refused("accepted", "there is no agreement to end")
    state.put(key, entry._replace(last_day=time_ms // DAY_MS))


def _accept_offer(state: State, own: str, other: str, accepted: Any, chain_id: bytes, time_ms: int) -> None:
    offer, consent, public_key = accepted
    pair = sorted((own, other))
    previous = state.get("agreement", *pair)
    expect("accepted.offer.number", offer.number, previous.number + 1 if previous else 1)
    if offer.expires_ms <= time_ms:
        raise Refused("accepted.offer.expires_ms", "expired")
    digest = tagged_hash("agreement", [chain_id, other, own, state.get("member", own).cleared_height, offer])
    is_active = state.is_active(consent.key_id, other, GOVERN)
    if not is_active or not is_signature_valid(state.get("key", consent.key_id).public_key, digest, consent.signature):
        raise Refused("accepted.consent", "the offer was not signed by an active govern key of the other member")
    keys = {own: public_key, other: offer.public_key}
    entry = AGREEMENT_ENTRY(
        offer.number, offer.first_day, None, offer.terms, [keys[name] for name in pair], offer.disputes
    )
    state.put(("agreement", *pair), entry)


# Kinds of transactions since protocol version 2: statements of what two members owe each other, and dispute steps.
STATEMENT = 13
DISPUTE = 14
OPEN, ACCEPT, REJECT, COUNTER, WITHDRAW, REFER, DECIDE = range(1, 8)
WAITING, REJECTED, REFERRED, ACCEPTED, DROPPED, WITHDRAWN, DECIDED = range(1, 8)
FIELDS = {
    OPEN: {"opening", "document"},
    COUNTER: {"dispute_id", "document"},
    DECIDE: {"dispute_id", "document", "signature"},
}
"""The fields that each kind of dispute step must have. Kinds that are not listed have only ``dispute_id``."""


def check_settlement_fields(kind: int, payload: Any) -> None:
    """Check a statement or dispute step, as far as this is possible without the chain's state. Raises Refused."""
    if kind == DISPUTE:
        fields = {name for name in payload._fields[2:] if getattr(payload, name) is not None}
        if fields != FIELDS.get(payload.step, {"dispute_id"}):
            raise Refused("step", "invalid fields for this dispute step")
        return
    first = datetime.fromtimestamp(payload.first_day * 86_400, UTC)
    days = monthrange(first.year, first.month)[1] if first.day == 1 else 1
    if payload.last_day - payload.first_day + 1 not in {1, days}:
        raise Refused("last_day", "the period must be a day or a month")


def _sorted_pair(state: State, own: str, other: str) -> list[str]:
    if not state.get("member", own):
        raise Refused("envelope.member_id", "the sender is not a member")
    if other == own or not state.get("member", other):
        raise Refused("member_id", "the partner must be another member")
    return sorted((own, other))


def apply_statement(state: State, own: str, payload: Any, time_ms: int) -> None:
    """Apply a statement (what one member says that two of them owe each other) to the state. Raises Refused.

    own: the member that makes the statement. time_ms: time of the block.
    """
    pair = _sorted_pair(state, own, payload.member_id)
    today = time_ms // DAY_MS
    if not state.get("agreement", *pair):
        raise Refused("member_id", "no agreement")

    def is_kept(period: Any) -> bool:
        return bool(today - period.last_day <= (62 if period.first_day == period.last_day else 400))

    if payload.last_day >= today or not is_kept(payload):
        raise Refused("last_day", "the period has not ended, or is too old")
    entry = state.get("statement", *pair)
    periods = [period for period in (entry.periods if entry else []) if is_kept(period)]
    stated = [period for period in periods if period[:2] == (payload.first_day, payload.last_day)]
    digests, agreed = (list(stated[0].digests), stated[0].agreed) if stated else ([None, None], None)
    if digests[pair.index(own)] == payload.digest:
        raise Refused("digest", "the member has already published this statement")
    digests[pair.index(own)] = payload.digest
    if digests[0] == digests[1]:
        agreed = payload.digest
    new_period = STATED_PERIOD(payload.first_day, payload.last_day, digests, agreed)
    others = [period for period in periods if period not in stated]
    state.put(("statement", *pair), STATEMENT_ENTRY(sorted([*others, new_period], key=lambda period: period[:2])))


def apply_dispute_step(state: State, envelope: Any, tx_id: bytes, payload: Any, time_ms: int) -> None:
    """Apply a step of a dispute to the state; ``time_ms``: of the block. Raises Refused."""
    pair = _sorted_pair(state, envelope.member_id, payload.member_id)
    own = pair.index(envelope.member_id)
    entry = state.get("dispute", *pair)
    disputes = [_after_deadline(dispute, time_ms) for dispute in (entry.disputes if entry else [])]
    disputes = [d for d in disputes if d.stage < ACCEPTED or time_ms - d.changed_ms < 90 * DAY_MS]
    if payload.step == OPEN:
        opened = _open_dispute(state, pair, own, payload, tx_id, time_ms)
        disputes = [*_drop_oldest(disputes, own), opened]
    else:
        positions = [i for i, d in enumerate(disputes) if d.dispute_id == payload.dispute_id and d.stage < ACCEPTED]
        if not positions:
            raise Refused("dispute_id", "no open dispute")
        disputes[positions[0]] = _continue_dispute(disputes[positions[0]], own, payload, envelope.chain_id, time_ms)
    state.put(("dispute", *pair), DISPUTE_ENTRY(disputes))


def _after_deadline(dispute: Any, time_ms: int) -> Any:
    if dispute.due_ms is None or dispute.due_ms > time_ms:
        return dispute
    stands = dispute.stage == WAITING and dispute.rules.silence == 1
    return dispute._replace(stage=ACCEPTED if stands else DROPPED, changed_ms=dispute.due_ms, due_ms=None)


def _open_dispute(state: State, pair: list[str], own: int, payload: Any, tx_id: bytes, time_ms: int) -> Any:
    agreement = state.get("agreement", *pair)
    stated = state.get("statement", *pair)
    if not agreement:
        raise Refused("member_id", "no agreement")
    digests = [digest for period in (stated.periods if stated else []) for digest in (*period.digests, period.agreed)]
    if payload.opening.statement not in digests:
        raise Refused("opening.statement", "the statement is not on the chain")
    reason, statement = payload.opening
    due_ms = time_ms + agreement.disputes.answer_days * DAY_MS
    return DISPUTE_STATE(
        tx_id, own, own, reason, statement, payload.document, WAITING, time_ms, due_ms, agreement.disputes
    )


def _drop_oldest(disputes: list[Any], own: int) -> list[Any]:
    mine = [dispute for dispute in disputes if dispute.opened_by == own]
    if len(mine) < 8:
        return disputes
    closed = sorted((d for d in mine if d.stage >= ACCEPTED), key=lambda d: int(d.changed_ms))
    if not closed:
        raise Refused("opening", "too many open disputes")
    return [dispute for dispute in disputes if dispute.dispute_id != closed[0].dispute_id]


def _continue_dispute(dispute: Any, own: int, payload: Any, chain_id: bytes, time_ms: int) -> Any:
    step = payload.step
    stage = dispute.stage
    rules = dispute.rules
    if step in {ACCEPT, REJECT, COUNTER}:
        is_allowed = own != dispute.said_by and (step != REJECT or stage == WAITING)
    elif step == WITHDRAW:
        is_allowed = own == dispute.opened_by
    else:
        is_allowed = stage == (REJECTED if step == REFER else REFERRED) and rules.arbiter is not None
    if not is_allowed:
        raise Refused("step", "this member is not allowed to perform this action at this stage of the dispute")
    dispute = dispute._replace(changed_ms=time_ms)
    due_ms = time_ms + rules.answer_days * DAY_MS
    if step == REJECT:
        return dispute._replace(stage=REJECTED, due_ms=due_ms)
    if step == COUNTER:
        dispute = dispute._replace(said_by=own, document=payload.document)
        return dispute if stage == REFERRED else dispute._replace(stage=WAITING, due_ms=due_ms)
    if step == DECIDE:
        digest = tagged_hash("award", [chain_id, dispute.dispute_id, payload.document])
        if not is_signature_valid(rules.arbiter, digest, payload.signature):
            raise Refused("signature", "the arbiter's signature is missing or invalid")
        return dispute._replace(stage=DECIDED, document=payload.document)
    return dispute._replace(stage={ACCEPT: ACCEPTED, WITHDRAW: WITHDRAWN, REFER: REFERRED}[step], due_ms=None)
