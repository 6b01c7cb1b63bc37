"""A closing archive is accepted only as its member signed it, and that member cannot make more of it agreed."""

import io
import random
from functools import cache

import msgspec
import pytest

from ledger.codec import decode, encode
from ledger.errors import InvalidProof, StoreDamaged, StoreVersion
from ledger.genesis import chain_id_of
from ledger.state.agreements import AcceptedOffer, Agreement, Offer, offer_digest
from ledger.state.decision import KeySignature
from ledger.state.statements import StatementDigest
from ledger.transaction import Kind, Transaction
from ledger.util.time_units import DAY_MS
from ledgerd.audit.chain.export import export_chain
from ledgerd.audit.frames import FrameReader, make_frame
from ledgerd.carrier.billing.formats.account_parts import statement_salt
from ledgerd.carrier.billing.formats.statement import (
    Charge,
    Statement,
    StatementWithSecret,
    new_period,
    statement_digest,
)
from ledgerd.carrier.billing.formats.sum_tree import SumNode
from ledgerd.carrier.upkeep.leaving.archive_file import (
    MAGIC,
    ArchivedStatement,
    Closing,
    FrameType,
    OpenAccount,
    OpenAmount,
    write_closing_archive,
)
from ledgerd.carrier.upkeep.leaving.verification import verify_closing_archive
from tests.ledgerd.audit.chains import (
    GENESIS_MS,
    GOVERN_KEYS,
    NODE_KEYS,
    SUBMIT_KEYS,
    Cluster,
    make_genesis,
    make_payload,
    make_raw,
)
from tests.ledgerd.carrier.settlement.carriers_kit import RULES

GENESIS = make_genesis(members=("alfa", "bravo"), version=3)
CHAIN_ID, DAY = chain_id_of(GENESIS), GENESIS_MS // DAY_MS - 1


def statement_of(day, amount):
    period = new_period(CHAIN_ID, "alfa", "bravo", agreement=1, days=(day, day), currency="EUR")
    charges = [Charge(SumNode(bytes(32), 1, 60, charged), bytes(32)) for charged in (amount, 0)]
    statement = Statement(1, statement_salt(bytes(32), None), period, charges, [])
    return ArchivedStatement(StatementWithSecret(statement, bytes(32)), None)


AGREED, ONLY_SENT = statement_of(DAY, 125_000), statement_of(DAY - 1, 990_000)


@cache
def chain():
    """Return the store of a chain with three records, an agreed statement, and one that only alfa has signed."""
    cluster = Cluster(GENESIS)
    offer = Offer(1, DAY - 1, bytes(32), NODE_KEYS["alfa"].public_key, GENESIS_MS + DAY_MS, RULES)
    key = GOVERN_KEYS["alfa"]
    consent = KeySignature(key.key_id, key.sign(offer_digest(CHAIN_ID, "alfa", "bravo", offer)))
    steps = [("bravo", Kind.AGREEMENT, Agreement("alfa", AcceptedOffer(offer, consent, NODE_KEYS["bravo"].public_key)))]
    for member, partner, archived in (
        ("alfa", "bravo", AGREED),
        ("bravo", "alfa", AGREED),
        ("alfa", "bravo", ONLY_SENT),
    ):
        statement = archived.stated.statement
        day = statement.period.first_day
        steps.append((member, Kind.STATEMENT, StatementDigest(partner, day, day, statement_digest(statement))))
    cluster.submit(make_raw(GENESIS, [1, 2, 3], now_ms=GENESIS_MS))
    for member, kind, payload in steps:
        cluster.submit(make_payload(GENESIS, kind, payload, now_ms=cluster.now_ms, member=member))
        for _ in range(3):
            cluster.step()
    cluster.step()
    return cluster.peers[0]


def archive(*, key=SUBMIT_KEYS["alfa"], statements=(AGREED,), transactions=None, accounts=()):
    file, final = io.BytesIO(), chain().engine.final.chain
    waiting = [make_raw(GENESIS, calls, now_ms=GENESIS_MS + 1) for calls in ([3, 4], [4, 5])]
    write_closing_archive(
        file,
        export=export_chain(chain().store, GENESIS),
        statements=statements,
        transactions=waiting if transactions is None else transactions,
        closing=Closing(key.key_id, GENESIS_MS, final.height, final.block_id, [OpenAmount("calls", "EUR", -300, 2, 1)]),
        key=key,
        accounts=accounts,
    )
    return file.getvalue()


def verify(data, genesis=GENESIS):
    return verify_closing_archive(io.BytesIO(data), name="file", trust=lambda _: genesis)


def test_report_separates_agreed_figures_from_one_members_claims():
    first, *lines = verify(archive()).lines()
    assert ", 3 records, up to block" in first
    assert lines[:3] == [
        "Agreed by both members:",
        "  2026-09-20: bravo pays alfa 12.50 EUR.",
        "NOT FINAL, signed by alfa alone:",
    ]
    assert lines[3].startswith("  2 records, ")
    assert lines[4:] == [
        "NOT AGREED, stated by alfa alone and not checked:",
        "  2 calls in open periods: alfa pays bravo 0.03 EUR. 1 unpriced call counted as zero.",
    ]


def tampered(data):
    """Yield changed copies of an archive, with the checksums of its frames put right."""
    reader = FrameReader(io.BytesIO(data), name="file", magic=MAGIC, version=1, frame_bytes_max=1 << 24)
    start, frames, dice = data[: reader.offset], [], random.Random(44)
    while reader.offset < len(data):
        frames.append(reader.next_frame()[:2])
    assert {kind for kind, _ in frames} == set(FrameType)
    for at, (kind, payload) in enumerate(frames):
        changes = [[], [frames[at]] * 2, [(kind % len(FrameType) + 1, payload)], [(kind, payload + b"\0")]]
        places = dice.sample(range(len(payload)), 10)
        changes += [[(kind, payload[:bit] + bytes([payload[bit] ^ 1]) + payload[bit + 1 :])] for bit in places]
        for change in changes:
            yield start + b"".join(make_frame(*frame) for frame in [*frames[:at], *change, *frames[at + 1 :]])
    yield from (data[:size] for size in dice.sample(range(len(data)), 10))
    yield data + b"\0"


def test_every_change_is_detected():
    original = archive(accounts=[OpenAccount("bravo", [OpenAmount("calls", "USD", 100, 1, 0)])])
    assert len(verify(original).not_agreed) == 2
    for data in tampered(original):
        with pytest.raises((InvalidProof, StoreDamaged, StoreVersion)):
            verify(data)


def other_items():
    first, second = (decode(make_raw(GENESIS, [call], now_ms=GENESIS_MS), Transaction) for call in (8, 9))
    return encode(msgspec.structs.replace(first, items=second.items))


@pytest.mark.parametrize(
    ("forge", "reason"),
    [
        (lambda: archive(statements=[AGREED, ONLY_SENT]), "no final block shows that both members signed"),
        (lambda: archive(statements=[statement_of(DAY, 125_100)]), "no final block shows that both members signed"),
        (lambda: archive(key=SUBMIT_KEYS["charlie"]), "not signed with a member's submit key"),
        (lambda: archive(key=SUBMIT_KEYS["bravo"]), "transactions from another member"),
        (lambda: archive(transactions=[other_items()]), "items_root"),
        (lambda: archive(transactions=[make_raw(GENESIS, [8], now_ms=GENESIS_MS, chain_id=bytes(32))]), "chain_id"),
        (lambda: archive(accounts=[OpenAccount("charlie", [])]), "not with another member"),
    ],
    ids=["only sent", "other amount", "stranger", "partner", "other records", "other chain", "other account"],
)
def test_forged_archive_is_refused_even_if_signed_again(forge, reason):
    with pytest.raises(InvalidProof, match=reason):
        verify(forge())


def test_an_agreed_statement_that_is_left_out_is_shown_as_missing():
    assert "  2026-09-20: amount not in the archive" in verify(archive(statements=[])).lines()


def test_the_archive_of_another_chain_is_refused():
    with pytest.raises(InvalidProof, match="height 1: chain_id"):
        verify(archive(), make_genesis(name="other", members=("alfa", "bravo"), version=3))
