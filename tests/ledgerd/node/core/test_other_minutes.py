"""The search for a member's calls that it has recorded with a setup in another minute."""

from random import Random
from types import SimpleNamespace

from msgspec.structs import replace

from ledger.cdr import Leg
from ledger.codec import encode
from ledger.record_summary import summarise
from ledger.state.duplicates import read_identities
from ledger.state.final_keys import FinalKeys
from ledgerd.node.core.other_minutes import OtherMinutes, PendingKeyFilter
from tests.ledger.ledger_samples import NOW_MS
from tests.ledger.record_samples import good_record

SAMPLE = good_record(Random(0))


def failed_attempts(random, count):
    """Return unanswered calls, of which many have the same key."""
    return [
        replace(
            SAMPLE,
            leg=next(iter(Leg)),
            call_commitment=random.randrange(300).to_bytes(16),
            setup_ms=NOW_MS - random.randrange(600_000),
            answer_ms=0,
        )
        for _ in range(count)
    ]


def pending(tx_id, records):
    minutes = summarise("alfa", records).keys_by_minute
    return SimpleNamespace(
        tx_id=tx_id,
        envelope=SimpleNamespace(member_id="alfa"),
        minutes=[SimpleNamespace(minute=minute, keys=frozenset(keys[0])) for minute, keys in minutes.items()],
        records=records,
        record_count=len(records),
    )


def test_repeats_are_those_of_the_pending_transactions_as_the_pool_changes():
    """An attempt is a repeat if one with its key is pending within three minutes of its own, but none in its own."""
    random, key_filter, repeat_count = Random(1), PendingKeyFilter(), 0
    txs = [pending(bytes([number]), failed_attempts(random, 20)) for number in range(12)]
    index = FinalKeys(lambda _minute: [], lambda _key: None)
    for _ in range(60):
        pool = random.sample(txs, random.randrange(len(txs)))
        records = failed_attempts(random, 30)
        expected = []
        for place, record in enumerate(records):
            distances = {
                abs(earlier.setup_ms // 60_000 - record.setup_ms // 60_000)
                for tx in pool
                for earlier in tx.records
                if earlier.call_commitment == record.call_commitment
            }
            if 1 <= min(distances, default=0) <= 3:
                expected.append(place)
        engine = SimpleNamespace(pool=pool, index=index)
        search = OtherMinutes(engine, None, "alfa", key_filter=key_filter, restored_ms=0)
        assert expected == search.find_repeats(read_identities(map(encode, records)))
        repeat_count += len(expected)
    assert repeat_count > 50


def test_the_filter_forgets_transactions_that_are_no_longer_pending():
    """Its memory follows the pool, and not all that the member has ever submitted."""
    random, key_filter = Random(2), PendingKeyFilter()
    sizes = [len(key_filter.covering([pending(bytes([number]), failed_attempts(random, 10))])) for number in range(30)]
    assert max(sizes) <= 30
