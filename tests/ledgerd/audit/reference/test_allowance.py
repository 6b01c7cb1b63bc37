"""Both implementations on a chain whose members reach their daily allowance, and on a block that goes beyond it."""

from ledger.block import BodyItem, body_root
from ledger.codec import decode, encode
from ledger.state.agreements import EncryptedMessage, Mailbox
from ledger.state.governance_payloads import Approval
from ledger.state_entries import Proposal, ProposalAction
from ledger.transaction import Kind, Transaction, tx_id_of
from tests.ledgerd.audit.chains import GOVERN_KEYS, NODE_KEYS, Cluster, make_genesis, make_payload, rules_of
from tests.ledgerd.audit.reference.agreement import audited, referred
from tests.ledgerd.audit.tamper import take_apart

GENESIS = make_genesis(name="limited", version=3)
RULES = rules_of(GENESIS)
LETTER = EncryptedMessage("bravo", GOVERN_KEYS["alfa"].public_key, GOVERN_KEYS["bravo"].public_key, bytes(65_536))


def submit(cluster: Cluster, kind: Kind, payload: object, member: str, later_ms: int = 0) -> bytes:
    """Hand a transaction in and return its encoding."""
    raw = make_payload(GENESIS, kind, payload, now_ms=cluster.now_ms + later_ms, member=member)  # type: ignore[arg-type]
    cluster.submit(raw)
    return raw


def limited_chain() -> tuple[Cluster, list[bytes]]:
    """Return a chain with an allowance of ten megabytes and nine letters to send, of which seven fit."""
    cluster = Cluster(GENESIS)
    for member in ("alfa", "bravo"):
        submit(cluster, Kind.MAILBOX, Mailbox(GOVERN_KEYS[member].public_key), member)
    until_ms = cluster.now_ms + 86_400_000
    proposed = submit(cluster, Kind.PROPOSE, Proposal(ProposalAction.ALLOWANCE, None, 10, [], 0, until_ms), "alfa")
    cluster.step()
    proposal_id = tx_id_of(decode(proposed, Transaction).envelope)
    for member in ("bravo", "charlie"):
        submit(cluster, Kind.APPROVE, Approval(proposal_id), member)
    cluster.step()
    letters = [submit(cluster, Kind.LETTER, LETTER, "alfa", number) for number in range(9)]
    for _ in range(8):
        cluster.step()
    return cluster, letters


def test_implementations_refuse_the_same_letter_over_the_allowance() -> None:
    cluster, letters = limited_chain()
    engine = cluster.peers[0].engine
    assert {tx.tx_id for tx in engine.pool} == {tx_id_of(decode(raw, Transaction).envelope) for raw in letters[7:]}
    assert engine.final.chain.state.entries_of("usage")["alfa"].other_bytes > 7 * 65_536
    parts = take_apart(cluster.peers[0].store, GENESIS)
    data = parts.to_export()
    assert referred(data, GENESIS) == audited(data, GENESIS, RULES)
    assert referred(data, GENESIS)[0] == ("ok", len(parts.blocks), "")
    # A producer puts the next one into its block all the same.
    height = len(parts.blocks)
    items = [*parts.items(height), (BodyItem(tx_id_of(decode(letters[7], Transaction).envelope), b""), letters[7])]
    body = [item for item, _ in items]
    parts.put(height, body=encode(body), transactions=[raw for _, raw in items])
    producer = next(key for key in NODE_KEYS.values() if key.key_id == parts.header(height).producer_key_id)
    parts.reseal(height, key=producer, tx_count=len(body), tx_root=body_root(body))
    data = parts.to_export()
    place, sentence = referred(data, GENESIS)
    assert place == audited(data, GENESIS, RULES)[0]
    assert place[1:] == (height, f"body[{len(body) - 1}]")
    assert "daily allowance" in sentence
