"""A chain of version 2 whose members agree with one another and write letters, with linked calls and with streams."""

from hashlib import sha256
from random import Random

from ledger.cdr import CallRecord, LinkedRecord, read_record
from ledger.codec import decode, encode
from ledger.crypto import PrivateKey
from ledger.genesis import Genesis, chain_id_of
from ledger.state.agreements import AcceptedOffer, Agreement, EncryptedMessage, Mailbox, Offer, offer_digest
from ledger.state.decision import KeySignature
from ledger.state_entries import DisputeRules, OverdueOutcome
from ledger.transaction import Kind, Transaction
from tests.ledger.stream_samples import good_stream
from tests.ledgerd.audit.chains import GOVERN_KEYS, Cluster, make_genesis, make_payload
from tests.ledgerd.audit.reference.records import Record, array_of
from tests.ledgerd.audit.reference.worlds import calls_of, dated, sign_items
from tests.ledgerd.audit.tamper import Parts, take_apart

RULES = DisputeRules(30, OverdueOutcome.ACCEPTED, PrivateKey.from_seed(b"arbiter").public_key)
BOXES = {name: PrivateKey.from_seed(f"mailbox {name}".encode()).public_key for name in ("alfa", "bravo")}


def linked(item: bytes) -> bytes:
    """Return an encoded record with a link."""
    record = read_record(item)
    fields = {name: getattr(record, name) for name in CallRecord.__struct_fields__}
    return encode(LinkedRecord(**fields | {"version": 2}, link=(sha256(item).digest() * 2)[:40]))


def watched(seed: int) -> Record:
    """Return a record of a streaming session that took less than a quarter of an hour."""
    random = Random(seed)
    sessions = (good_stream(random) for _ in range(1_000))
    return array_of(next(one for one in sessions if one.end_ms - one.setup_ms < 900_000))


def accepted(genesis: Genesis) -> Agreement:
    """Return the payload with which bravo accepts what alfa offered."""
    keys = [PrivateKey.from_seed(f"link {name}".encode()).public_key for name in BOXES]
    offer = Offer(1, 20_000, bytes(32), keys[0], genesis.genesis_time_ms + 60_000, RULES)
    key = GOVERN_KEYS["alfa"]
    signature = key.sign(offer_digest(chain_id_of(genesis), "alfa", "bravo", offer))
    return Agreement("alfa", AcceptedOffer(offer, KeySignature(key.key_id, signature), keys[1]))


def make_agreed() -> Parts:
    """Return its parts."""
    cluster = agreed_cluster()
    return take_apart(cluster.peers[0].store, cluster.genesis)


def agreed_cluster() -> Cluster:
    """Return producers that have made it; each block with records has one with a link and one without."""
    genesis = make_genesis(name="agreed", epoch_slots=4, version=2)
    deeds: dict[int, list[tuple[str, Kind, Mailbox | EncryptedMessage | Agreement]]] = {
        1: [(name, Kind.MAILBOX, Mailbox(box)) for name, box in BOXES.items()],
        2: [("alfa", Kind.LETTER, EncryptedMessage("bravo", BOXES["alfa"], BOXES["bravo"], b"sealed"))],
        3: [("bravo", Kind.AGREEMENT, accepted(genesis))],
        6: [("alfa", Kind.AGREEMENT, Agreement("bravo", None)), ("bravo", Kind.MAILBOX, Mailbox(None))],
    }
    cluster = Cluster(genesis)
    for slot in range(9):
        items = decode(calls_of(genesis, (2 * slot, 2 * slot + 1), cluster.now_ms), Transaction).items
        session = encode(dated(watched(slot), 1_000 + slot, cluster.now_ms))
        cluster.submit(sign_items(genesis, [linked(items[0]), items[1], session], cluster.now_ms, member="alfa"))
        for member, kind, payload in deeds.get(slot, ()):
            cluster.submit(make_payload(genesis, kind, payload, now_ms=cluster.now_ms, member=member))
        cluster.step()
    return cluster
