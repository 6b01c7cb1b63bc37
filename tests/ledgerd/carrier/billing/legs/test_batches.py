"""Legs wait in the vault until their records are final, and only for the terms that priced them."""

from contextlib import closing

import msgspec
import pytest

from ledgerd.agent.delivery.outbox import Outbox, SignedTransaction
from ledgerd.carrier.billing.legs.batches import LeftOut, LegBatch, PendingBatches
from ledgerd.carrier.billing.legs.leg import Leg
from ledgerd.carrier.billing.legs.leg_facts import LegFacts
from ledgerd.carrier.upkeep.erasures.routed_trunks import erase_routed_trunks
from ledgerd.records.vault.vault import Vault

LEG = Leg(
    partner="beta",
    agreement=1,
    place="",
    start_ms=5,
    direction="incoming",
    origin=0,
    trunk="paris",
    facts=LegFacts(),
)
LEFT_OUT = LeftOut(1, 2, is_stream=False)
OUTCOMES = [LEG, None, LEFT_OUT, msgspec.Raw(msgspec.msgpack.encode(LEG))]


@pytest.fixture
def vault(tmp_path):
    with closing(Vault(tmp_path, bytes(32))) as opened:
        yield opened


def commit(vault, *tx_ids, in_outbox=()):
    batches = PendingBatches(vault)
    sealed = {tx_id: batches.seal(tx_id, b"terms", OUTCOMES) for tx_id in tx_ids}
    signed = [SignedTransaction(tx_id, b"", 0, 0, 0, (), b"") for tx_id in in_outbox]
    Outbox(vault).put([], signed, spool=b"", position=None, also=lambda db: batches.save(db, sealed))
    return batches


def test_a_batch_is_found_only_with_its_terms_and_is_encrypted(vault):
    batches = commit(vault, b"one")
    legs = [msgspec.structs.replace(LEG, place=f"{b'one'.hex()}/{index}") for index in (0, 3)]
    assert batches.find(b"one", b"terms") == LegBatch(legs, [LEFT_OUT])
    assert (batches.find(b"one", b"later terms"), batches.find(b"two", b"terms")) == (None, None)
    assert not any(b"paris" in file.read_bytes() for file in vault.directory.iterdir())


def test_completing_a_batch_also_deletes_earlier_ones_that_were_signed_again(vault):
    tx_ids = b"signed again", b"not final", b"billed", b"later"
    batches = commit(vault, *tx_ids, in_outbox=[b"not final"])
    batches.delete({b"billed"})
    assert [tx_id for tx_id in tx_ids if batches.find(tx_id, b"terms")] == [b"not final", b"later"]


def test_erasing_a_trunk_deletes_the_batches(vault):
    batches = commit(vault, b"one")
    erase_routed_trunks(vault, {"paris"})
    assert batches.find(b"one", b"terms") is None
