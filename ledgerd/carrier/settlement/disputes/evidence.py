"""Collects the evidence of a dispute in a file for the arbiter.

The file contains the chain's entries about the dispute, the messages with their keys, receipts of the disputed records,
and the partner-reference keys of the days of these records. It reveals nothing about other days, messages or prices.

Source: docs/settle/disputes.md, "Ask an arbiter".
"""

import json
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Annotated, Any, Final, Literal

from msgspec import Meta

from ledger.cdr import LinkedRecord
from ledger.codec import Bytes32, Bytes64, Wire, decode, encode
from ledger.errors import ConfigError, LedgerError
from ledger.partner_references import ReferenceSecret, read_references
from ledger.readable_json import from_readable, to_readable
from ledger.record_summary import record_keys
from ledger.state.agreements import EncryptedMessage
from ledger.state.disputes import DisputeStep
from ledger.state_entries import Day
from ledger.texts import Setting, Text
from ledger.transaction import Envelope
from ledger.util.time_units import DAY_MS
from ledgerd.audit.receipts.receipt_file import read_member_and_record
from ledgerd.carrier.billing.formats.statement import (
    CallProof,
    Statement,
    StatementWithSecret,
    prove_calls,
    statement_digest,
)
from ledgerd.carrier.billing.formats.sum_tree import CallRow
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.postings.books import Basis
from ledgerd.carrier.billing.postings.entries import member_index
from ledgerd.carrier.billing.sums.account_calls import ChargedCalls
from ledgerd.carrier.billing.terms.partner_terms import ReportedPrice
from ledgerd.carrier.settlement.agreements.terms_reader import find_reported_prices
from ledgerd.carrier.settlement.history.dispute_history import DisputeCase, claimed_calls
from ledgerd.carrier.settlement.history.shared_corrections import SharedCorrections
from ledgerd.carrier.settlement.messages.agreement_terms import Terms
from ledgerd.carrier.settlement.messages.claims import CallSide, DisputedCall
from ledgerd.carrier.settlement.messages.correspondence import Correspondence
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient

EVIDENCE_CALLS_MAX: Final = 100
"""Default number of calls in the file, those with the largest amounts. Each needs some kilobytes."""
EVIDENCE_BYTES_MAX: Final = 64 << 20
STATE_ENTRIES: Final = ("dispute", "agreement")
"""Kinds of entries of the chain's state that the file contains."""


class TransactionContent(Wire, frozen=True):
    """The content of a transaction, such as a step in a dispute, which can be verified by the transaction's id.

    The id is the hash of ``envelope``, the header of the transaction, which contains the hash of ``item``, the content.
    """

    envelope: Envelope
    item: bytes


class DecryptedMessage(Wire, frozen=True):
    """An encrypted message as it is on the chain, together with the key that decrypts it."""

    transaction: TransactionContent
    key: Bytes32


class SignedComment(Wire, frozen=True):
    """A carrier's comment on a dispute, with the proof of who sent it, because the chain itself has no comments."""

    letter: DecryptedMessage
    signature: Bytes64
    signer: str
    """The node's answer for the state entry of the sender's key, with its proof."""


class DayReferenceKey(Wire, frozen=True):
    """The key that decrypts the partner references in the records of one day."""

    day: Day
    key: Bytes32


class Evidence(Wire, frozen=True):
    """The evidence of a dispute, as in the file."""

    version: Literal[1]
    dispute_id: Bytes32
    entries: Annotated[list[str], Meta(min_length=2, max_length=2)]
    """The node's answers for the state entries of dispute and agreement, with their proofs."""
    opening: TransactionContent
    """The transaction that opened the dispute; its id is the id of the dispute."""
    letters: list[DecryptedMessage]
    said: list[SignedComment]
    """Comments of both carriers."""
    terms: Terms | None
    """Null if they are unknown."""
    statement: Statement | None
    receipts: list[str]
    days: list[DayReferenceKey]
    places: list[CallProof]
    """Proofs that calls are included in the totals of the statement."""


def make_evidence(
    settlement: SettlementClient, tables: DatabaseReader, case: DisputeCase, *, calls_max: int = EVIDENCE_CALLS_MAX
) -> Evidence:
    """Collect the evidence of a dispute from a node and our database. Raises ConfigError, ApiFault."""
    if case.claim is None or case.standing is None:
        raise ConfigError("the claim cannot be read", where=case.state.dispute_id.hex()[:8])
    mail = settlement.correspondence(case.partner)
    # The receipt of a corrected record shows the call as it was first recorded, and would contradict the claim.
    corrected = {place for _, place in SharedCorrections(settlement.member_id, case.partner, mail).amendments()}
    calls = [
        call
        for call in claimed_calls(case.claim, mail)
        if corrected.isdisjoint(side.record_place for side in call.sides if side is not None)
    ][:calls_max]
    sides = [side for call in calls for side in call.sides if side is not None]
    receipts = [_download_receipt(settlement, side) for side in sides]
    entry = settlement.agreement_with(case.partner)
    terms = [found.offered.terms for found in mail.offers if entry and found.offered.offer.terms == entry.terms]
    sent = mail.statements.get(case.state.statement)
    return Evidence(
        version=1,
        dispute_id=case.state.dispute_id,
        entries=[
            json.dumps(settlement.signer.get(f"/v1/state?key={kind}/{'/'.join(case.pair)}")) for kind in STATE_ENTRIES
        ],
        opening=_download_transaction(settlement, case.state.dispute_id),
        letters=[_download_message(settlement, tx_id) for tx_id in _message_ids(settlement, case)],
        said=[
            _download_signed_message(settlement, tx_id)
            for tx_id, one in mail.others.items()
            if one.contents.said is not None and one.contents.said.dispute_id == case.state.dispute_id
        ],
        terms=terms[-1] if terms else None,
        statement=case.statement,
        receipts=receipts,
        days=_find_day_reference_keys(settlement.key_store.read_reference_keys(), case.partner, receipts),
        places=[]
        if sent is None
        else prove_claimed_calls(
            tables=tables,
            own=settlement.member_id,
            partner=case.partner,
            mail=mail,
            sent=sent,
            calls=calls,
            directory=settlement.folder,
        ),
    )


def encode_evidence(evidence: Evidence) -> bytes:
    """Encode the evidence as a JSON file. Raises ConfigError if it is larger than the arbiter's program accepts."""
    data = json.dumps(to_readable(evidence), indent=1).encode() + b"\n"
    if len(data) > EVIDENCE_BYTES_MAX:
        raise ConfigError(
            "too much evidence for one file",
            where=evidence.dispute_id.hex()[:8],
            expected=f"at most {EVIDENCE_BYTES_MAX} bytes",
            actual=f"{len(data)} bytes with {len(evidence.receipts)} receipts",
            hint=Text(
                "Include fewer calls, e.g. ",
                Setting("calls", "50"),
                " for the 50 most expensive",
                otherwise="Ask the operator to export the evidence for the most expensive calls only",
            ),
        )
    return data


def _message_ids(settlement: SettlementClient, case: DisputeCase) -> Iterable[bytes]:
    """Return the ids of the messages that contain the claims of a dispute, and their calls."""
    steps = [
        step
        for step in settlement.dispute_steps_with(case.partner)
        if step["dispute_id"] == case.state.dispute_id.hex()
    ]
    named = [bytes.fromhex(step["document"]) for step in steps if step["step"] in {"open", "counter"}]
    more = [] if case.claim is None else case.claim.more
    return dict.fromkeys([*named, *more])


def _download_transaction(settlement: SettlementClient, tx_id: bytes) -> TransactionContent:
    answer = settlement.signer.get(f"/v1/transactions/{tx_id.hex()}")
    kind: Any = EncryptedMessage if answer["envelope"]["kind"] == "letter" else DisputeStep
    return TransactionContent(
        from_readable(answer["envelope"], Envelope), encode(from_readable(answer["payload"], kind))
    )


def _download_message(settlement: SettlementClient, tx_id: bytes) -> DecryptedMessage:
    proof = _download_transaction(settlement, tx_id)
    letter = decode(proof.item, EncryptedMessage)
    return DecryptedMessage(proof, settlement.message_key(letter, proof.envelope.member_id))


def _download_signed_message(settlement: SettlementClient, tx_id: bytes) -> SignedComment:
    letter = _download_message(settlement, tx_id)
    signature = bytes.fromhex(settlement.signer.get(f"/v1/transactions/{tx_id.hex()}")["signature"])
    entry = settlement.signer.get(f"/v1/state?key=key/{letter.transaction.envelope.key_id.hex()}")
    return SignedComment(letter, signature, json.dumps(entry))


def _download_receipt(settlement: SettlementClient, side: CallSide) -> str:
    fault: LedgerError | None = None
    for client in settlement.signer.clients:
        try:
            return client.get_bytes(f"/v1/records/{side.record_place}/receipt").decode()
        except LedgerError as error:
            fault = fault or error
    raise fault or ConfigError("no node is configured", where=Setting("node"), reason="required")


def _find_day_reference_keys(
    links: Sequence[ReferenceSecret], partner: str, receipts: Sequence[str]
) -> list[DayReferenceKey]:
    """Return the partner-reference keys of the days on which the calls of some receipts began."""
    found: dict[int, DayReferenceKey] = {}
    for text in receipts:
        member_id, record = read_member_and_record(text.encode())
        day = record.setup_ms // DAY_MS
        if day in found or not isinstance(record, LinkedRecord):
            continue
        name = (record_keys(member_id, [record])[0], record.setup_ms)
        keys = [link.key_of(day) for link in links if link.member_id == partner and link.day <= day + 1]
        fitting = [key for key in keys if read_references(key, [name], [record.link])[0] is not None]
        if fitting:
            found[day] = DayReferenceKey(day, fitting[0])
    return [found[day] for day in sorted(found)]


def prove_claimed_calls(
    tables: DatabaseReader,
    own: str,
    partner: str,
    mail: Correspondence,
    sent: StatementWithSecret,
    calls: Sequence[DisputedCall],
    directory: Path | None = None,
) -> list[CallProof]:
    """Return proofs that calls are part of the totals of a statement.

    Calls are left out if our database results in other totals than the statement: their proofs would be invalid.
    directory: for a temporary file.
    """
    statement = sent.statement
    period = sent.statement.period
    claimed = [side for call in calls if (side := call.sides[period.made_by]) is not None]
    if not claimed:
        return []
    at = member_index(own, partner)
    basis = Basis(period.made_by, statement_digest(statement) not in mail.details)
    batches = ChargedCalls(tables, partner, (period.first_day, period.last_day), at, basis).batches()
    if period.made_by != at:
        # Only the partner knows the destinations of these calls, and has reported them with the prices.
        prices = {one.place: one for one in find_reported_prices(own, partner, mail)}
        batches = ([_with_reported_destination(row, prices.get(row[1])) for row in rows] for rows in batches)
    proofs = prove_calls(statement, batches, sent.secret, {side.record_place for side in claimed}, directory)
    return [
        proof
        for side in claimed
        if (proof := proofs.get(side.record_place)) and (proof.seconds, proof.amount) == (side.seconds, side.amount)
    ]


def _with_reported_destination(row: CallRow, price: ReportedPrice | None) -> CallRow:
    """Return a call with the destination that the partner reported for it at this price, if any."""
    return row if price is None or price.units != row[4] else (row[0], row[1], price.destination, row[3], row[4])
