"""Each record of a statement is in its proof once, with its first time stamp."""

from ledgerd.audit.statements.record_tree import StatedRecord, record_id
from ledgerd.carrier.billing.statements.files.record_index import open_record_index
from ledgerd.carrier.billing.statements.stamped_records import AccountStamp, take_stamped

RECORDS = [StatedRecord(record_id(str(number)), number, 0, 1) for number in range(3_000)]


def stamp_of(*groups):
    return AccountStamp(0, [b"".join(record.leaf() for record in group) for group in groups], [], b"")


def test_stamps_take_their_records_once_and_the_others_keep_their_order(tmp_path):
    with open_record_index(tmp_path) as index:
        index.add(RECORDS[10:])
        assert (index.first_start_ms(), list(tmp_path.iterdir())) == (10, [])
        (first,) = take_stamped(stamp_of(RECORDS[:5], RECORDS[5:1_029]), 1, index.take)
        (second,) = take_stamped(stamp_of(RECORDS[1_028:1_500]), 2, index.take)
        assert (first.records, second.records) == (RECORDS[10:1_029], RECORDS[1_029:1_500])
        assert first.stamped.others + second.stamped.others == [RECORDS[at].leaf() for at in (5, 6, 7, 8, 9, 1_028)]
        assert (index.count, list(index.list_remaining())) == (1_500, RECORDS[1_500:])
