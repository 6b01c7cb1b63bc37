"""Verifies the evidence of a dispute with the genesis file, and signs the arbiter's award.

Source: docs/settle/disputes.md, "Ask an arbiter".
"""

import json
import secrets
from typing import Any, NamedTuple

from ledger import merkle
from ledger.cdr import LinkedRecord, talk_ms
from ledger.codec import decode
from ledger.crypto import PrivateKey, is_valid_signature
from ledger.errors import ConfigError, EncodingError, InvalidProof
from ledger.genesis import Genesis, chain_id_of
from ledger.partner_references import ReferenceTokens, read_references
from ledger.readable_json import from_readable, parse_json, to_readable
from ledger.record_summary import record_keys
from ledger.state.agreements import EncryptedMessage
from ledger.state.disputes import DisputeStep, Step, award_digest
from ledger.state_entries import AgreementEntry, DisputeEntry, DisputeStage, DisputeState, KeyEntry
from ledger.texts import Setting
from ledger.transaction import tx_id_of
from ledger.util.time_units import DAY_MS
from ledgerd.audit.receipts.receipt import ReceiptFacts, verify_receipt
from ledgerd.carrier.billing.formats.statement import Statement, statement_digest, verify_call_proof
from ledgerd.carrier.settlement.disputes.evidence import (
    STATE_ENTRIES,
    DecryptedMessage,
    Evidence,
    SignedComment,
    TransactionContent,
)
from ledgerd.carrier.settlement.messages.agreement_terms import Terms, terms_digest
from ledgerd.carrier.settlement.messages.claims import (
    Award,
    CallSide,
    Claim,
    DisputedCall,
    SignedAward,
    StepComment,
    award_document_digest,
    is_claim_consistent,
)
from ledgerd.carrier.settlement.messages.encrypted_messages import MessageContents, decrypt_message
from ledgerd.rating.money import format_price
from ledgerd.remote.state_proofs import verify_state_answer


class ProvedCall(NamedTuple):
    """A disputed call with receipts of its records.

    Attributes:
        receipts: the verified receipts of both carriers' records, None for a missing one.
        is_one_call: it is proven that both records are of the same call, and not only claimed.
        in_total: it is proven that the call's price is part of the statement's total.
    """

    call: DisputedCall
    receipts: tuple[ReceiptFacts | None, ReceiptFacts | None]
    is_one_call: bool
    in_total: bool


class VerifiedEvidence(NamedTuple):
    """The facts of a dispute that its evidence proves.

    Attributes:
        pair: the two carriers, sorted by name.
        offer: the last counter-offer, None if there was none.
        said: the comments, each with its author.
    """

    chain_id: bytes
    pair: tuple[str, str]
    dispute: DisputeState
    claim: Claim
    offer: Claim | None
    said: list[tuple[str, StepComment]]
    terms: Terms | None
    statement: Statement | None
    calls: list[ProvedCall]


def decode_evidence(data: bytes) -> Evidence:
    """Decode a file with the evidence of a dispute. Raises InvalidProof."""
    try:
        return from_readable(parse_json(data), Evidence)
    except (EncodingError, ValueError) as error:
        raise InvalidProof(f"invalid evidence file: {error}", where="file") from None


def verify_evidence(evidence: Evidence, genesis: Genesis) -> VerifiedEvidence:
    """Verify the evidence of a dispute with the genesis file, and return the facts. Raises InvalidProof."""
    chain_id = chain_id_of(genesis)
    opening = evidence.opening
    step = _decode_transaction_content(opening, chain_id, DisputeStep, "opening")
    # [REJECT] The transaction is the one that opened the dispute
    if tx_id_of(opening.envelope) != evidence.dispute_id or step.step is not Step.OPEN or step.opening is None:
        raise InvalidProof("this is not the transaction that opened the dispute", where="opening")
    pair = sorted((opening.envelope.member_id, step.member_id))
    entries = [
        verify_state_answer(_parse_answer(text, kind), genesis, "/".join((kind, *pair))).value
        for kind, text in zip(STATE_ENTRIES, evidence.entries, strict=True)
    ]
    dispute = _find_dispute_entry(entries[0], evidence.dispute_id)
    letters = dict(_decrypt_message(letter, chain_id) for letter in evidence.letters)
    claim = _find_claim(letters, step.document, None)
    is_offered = dispute.document != step.document and dispute.stage is not DisputeStage.DECIDED
    offer = _find_claim(letters, dispute.document, evidence.dispute_id) if is_offered else None
    calls = list(claim.calls)
    for tx_id in claim.more:
        if tx_id in letters and (part := letters[tx_id][1].calls) is not None:
            calls += part.calls
    # [REJECT] The claim's amounts are the sums of its calls
    if not is_claim_consistent(claim, calls, dispute.opened_by):
        raise InvalidProof("the calls do not add up to the claim", where="letters", expected=claim.whole)
    terms = evidence.terms
    statement = evidence.statement
    # [REJECT] Terms and statement are those that the chain names
    if terms is not None and (not isinstance(entries[1], AgreementEntry) or terms_digest(terms) != entries[1].terms):
        raise InvalidProof("the terms differ from the signed terms", where="terms")
    if statement is not None and statement_digest(statement) != dispute.statement:
        raise InvalidProof("the statement differs from the disputed one", where="statement")
    return VerifiedEvidence(
        chain_id=chain_id,
        pair=(pair[0], pair[1]),
        dispute=dispute,
        claim=claim,
        offer=offer,
        said=[_verify_comment(one, evidence.dispute_id, genesis) for one in evidence.said],
        terms=terms,
        statement=statement,
        calls=_verify_calls(evidence, genesis, (pair[0], pair[1]), calls),
    )


def sign_award(evidence: VerifiedEvidence, key: PrivateKey, amount: int, comment: str) -> SignedAward:
    """Sign an arbiter's award. amount: credited to the carrier that opened the dispute. Raises ConfigError."""
    if key.public_key != evidence.dispute.rules.arbiter:
        expected = evidence.dispute.rules.arbiter
        raise ConfigError(
            "the key does not belong to the agreed arbiter",
            where=Setting("key"),
            expected="none" if expected is None else expected.hex(),
            actual=key.public_key.hex(),
        )
    if amount > evidence.claim.whole:
        raise ConfigError(
            "the amount exceeds the disputed amount",
            where=Setting("award"),
            expected=f"at most {format_price(evidence.claim.whole)}",
            actual=format_price(amount),
        )
    award = Award(1, secrets.token_bytes(32), evidence.chain_id, evidence.dispute.dispute_id, amount, comment)
    signature = key.sign(award_digest(award.chain_id, award.dispute_id, award_document_digest(award)))
    return SignedAward(award, signature)


def encode_award(signed: SignedAward) -> bytes:
    """Encode an award as a JSON file."""
    return json.dumps(to_readable(signed), indent=1, ensure_ascii=False).encode() + b"\n"


def decode_award(data: bytes) -> SignedAward:
    """Decode a file with an award. Raises ConfigError."""
    try:
        return from_readable(parse_json(data), SignedAward)
    except (EncodingError, ValueError) as error:
        raise ConfigError(f"invalid award: {error}", where=Setting("award", option="AWARD")) from None


def is_signed_by(signed: SignedAward, arbiter: bytes) -> bool:
    """Return whether an award was signed with the arbiter's key."""
    award = signed.award
    digest = award_digest(award.chain_id, award.dispute_id, award_document_digest(award))
    return is_valid_signature(arbiter, digest, signed.signature)


# -- parts of the evidence -------------------------------------------------------------------------------------------


def _parse_answer(text: str, where: str) -> Any:
    """Parse a node's JSON answer that is part of the evidence. Raises InvalidProof."""
    try:
        return parse_json(text.encode())
    except (EncodingError, ValueError) as error:
        raise InvalidProof(f"invalid node response: {error}", where=where) from None


def _decode_transaction_content(proof: TransactionContent, chain_id: bytes, kind: Any, where: str) -> Any:
    """Return the decoded content of a transaction, after checking its hash and its chain.

    kind: type of the content. where: part of the evidence, for errors. Raises InvalidProof.
    """
    envelope = proof.envelope
    # [REJECT] The transaction is of this chain, and its root covers exactly this item
    if envelope.chain_id != chain_id or envelope.items_root != merkle.root_of([proof.item]):
        raise InvalidProof("the transaction belongs to a different chain, or was altered", where=where)
    try:
        return decode(proof.item, kind)
    except EncodingError as error:
        raise InvalidProof(f"invalid contents: {error}", where=where) from None


def _find_dispute_entry(entry: Any, dispute_id: bytes) -> DisputeState:
    found = [one for one in entry.disputes if one.dispute_id == dispute_id] if isinstance(entry, DisputeEntry) else []
    # [REJECT] The chain has this dispute
    if not found:
        raise InvalidProof("the dispute was not found on the chain", where="entries", actual=dispute_id)
    return found[0]


def _decrypt_message(letter: DecryptedMessage, chain_id: bytes) -> tuple[bytes, tuple[str, MessageContents]]:
    """Return the id, the sender and the decrypted content of a message."""
    payload: EncryptedMessage = _decode_transaction_content(letter.transaction, chain_id, EncryptedMessage, "letters")
    tx_id = tx_id_of(letter.transaction.envelope)
    return tx_id, (letter.transaction.envelope.member_id, decrypt_message(payload.sealed, letter.key))


def _verify_comment(signed: SignedComment, dispute_id: bytes, genesis: Genesis) -> tuple[str, StepComment]:
    """Return the author and the comment in a message, after checking the signature. Raises InvalidProof."""
    envelope = signed.letter.transaction.envelope
    tx_id, (sender, contents) = _decrypt_message(signed.letter, chain_id_of(genesis))
    key = verify_state_answer(_parse_answer(signed.signer, "said"), genesis, f"key/{envelope.key_id.hex()}").value
    # [REJECT] The letter is about this dispute, and is signed by a key of its stated author
    if (
        contents.said is None
        or contents.said.dispute_id != dispute_id
        or not isinstance(key, KeyEntry)
        or key.member_id != sender
        or not is_valid_signature(key.public_key, tx_id, signed.signature)
    ):
        raise InvalidProof("the comment is not signed, or belongs to another dispute", where="said")
    return sender, contents.said


def _find_claim(
    letters: dict[bytes, tuple[str, MessageContents]], tx_id: bytes | None, dispute_id: bytes | None
) -> Claim:
    claim = letters[tx_id][1].claim if tx_id in letters else None
    # [REJECT] The letter that the chain names is there, and has a claim
    if claim is None or claim.dispute_id != dispute_id or claim.amount > claim.whole:
        raise InvalidProof("the message containing the claim is missing or was altered", where="letters")
    return claim


def _verify_calls(
    evidence: Evidence, genesis: Genesis, pair: tuple[str, str], calls: list[DisputedCall]
) -> list[ProvedCall]:
    """Return the disputed calls that have receipts, after verifying these. Raises InvalidProof."""
    receipts = {
        (one.tx_id, one.index): one for one in (verify_receipt(text.encode(), genesis) for text in evidence.receipts)
    }
    keys = {one.day: one.key for one in evidence.days}
    in_total = set[tuple[bytes, int]]()
    for proof in evidence.places:
        if evidence.statement is None:
            raise InvalidProof("the statement for these calls is missing", where="places")
        verify_call_proof(proof, evidence.statement)
        in_total.add((proof.tx_id, proof.index))
    amounts = {(proof.tx_id, proof.index): (proof.charged_by, proof.seconds, proof.amount) for proof in evidence.places}
    found = []
    for number, call in enumerate(calls):
        sides = [None if side is None else receipts.get((side.tx_id, side.index)) for side in call.sides]
        if not any(sides):
            continue
        for member, side, verdict in zip(pair, call.sides, sides, strict=True):
            if side is None or verdict is None:
                continue
            _check_record(side, verdict, member, f"calls[{number}]")
            named = amounts.get((side.tx_id, side.index))
            # [REJECT] The statement has the call with the seconds and the amount that the claim states
            if named not in {None, (call.charged_by, side.seconds, side.amount)}:
                raise InvalidProof("the statement and the claim differ for this call", where=f"calls[{number}]")
        tokens = [None if one is None else _decrypt_partner_reference(one, keys, f"calls[{number}]") for one in sides]
        found.append(
            ProvedCall(
                call,
                (sides[0], sides[1]),
                tokens[0] is not None and tokens[1] is not None and tokens[0].is_same_call(tokens[1]),
                any(side is not None and (side.tx_id, side.index) in in_total for side in call.sides),
            )
        )
    return found


def _check_record(side: CallSide, verdict: ReceiptFacts, member: str, where: str) -> None:
    seconds = -(-talk_ms(verdict.record) // 1000)
    # [REJECT] The record is that member's, is not void, and has the duration that the claim states
    if verdict.member_id != member or verdict.void or seconds != side.seconds:
        raise InvalidProof(
            "the record does not match the claim",
            where=where,
            expected=f"{side.seconds} s recorded by {member}",
            actual=f"{seconds} s recorded by {verdict.member_id}{', void' if verdict.void else ''}",
        )


def _decrypt_partner_reference(verdict: ReceiptFacts, keys: dict[int, bytes], where: str) -> ReferenceTokens:
    """Return the hashes in a record's partner reference, which identify its call.

    keys: the partner-reference key of each day. Raises InvalidProof if the reference cannot be decrypted with them.
    """
    record = verdict.record
    key = keys.get(record.setup_ms // DAY_MS)
    if key is not None and isinstance(record, LinkedRecord):
        name = (record_keys(verdict.member_id, [record])[0], record.setup_ms)
        tokens = read_references(key, [name], [record.link])[0]
        if tokens is not None:
            return tokens
    # [REJECT] Each record names the other member as its partner
    raise InvalidProof("there is no proof that this record describes a call between the two carriers", where=where)
