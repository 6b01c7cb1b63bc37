"""The daily digests in the state commit to the rows of the record index, so that a wrong row is detected."""

from hashlib import sha256
from random import Random

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from ledger.batch_crypto import sorted_row
from ledger.state.daily_record_digests import DAY_MINUTES, day_entry_key, update_counted_days
from ledger.state_entries import DailyRecordDigest
from tests.ledger.ledger_samples import days_of_index

DAY = 20_454
MINUTE = DAY * DAY_MINUTES
KEYS = [number.to_bytes(16) for number in range(8)]

Rows = dict[tuple[int, int], bytes]
"""By height and minute."""

blocks = st.dictionaries(
    st.tuples(st.integers(1, 5), st.integers(MINUTE - 2, MINUTE + 2)),
    st.sets(st.sampled_from(KEYS), min_size=1).map(sorted_row),
    min_size=1,
)


def days_of(rows: Rows) -> dict[bytes, DailyRecordDigest]:
    return days_of_index((minute, height, keys) for (height, minute), keys in rows.items())


def test_a_digest_is_of_the_one_before_and_the_rows_of_a_block() -> None:
    first = update_counted_days({}, 7, [(MINUTE - 1, KEYS[0]), (MINUTE, KEYS[1] + KEYS[2]), (MINUTE + 3, KEYS[3])])
    assert set(first) == {day_entry_key(DAY - 1), day_entry_key(DAY)}
    begin = b"ledgerd/counted/1\0"
    data = msgspec.msgpack.encode([bytes(32), 7, [[MINUTE, KEYS[1] + KEYS[2]], [MINUTE + 3, KEYS[3]]]])
    assert first[day_entry_key(DAY)] == DailyRecordDigest(sha256(begin + data).digest(), 3)
    second = update_counted_days(first, 9, [(MINUTE, KEYS[4])])
    data = msgspec.msgpack.encode([first[day_entry_key(DAY)].digest, 9, [[MINUTE, KEYS[4]]]])
    assert second == {day_entry_key(DAY): DailyRecordDigest(sha256(begin + data).digest(), 4)}


@given(blocks, st.randoms(use_true_random=False))
def test_the_rows_of_an_index_give_the_days_in_whatever_order_they_come(rows: Rows, random: Random) -> None:
    days: dict[bytes, DailyRecordDigest] = {}
    for height in range(1, 6):
        counted = sorted((minute, keys) for (at, minute), keys in rows.items() if at == height)
        days |= update_counted_days(days, height, counted)
    mixed = list(rows.items())
    random.shuffle(mixed)
    assert days_of(dict(mixed)) == days
    assert sum(day.records for day in days.values()) == sum(map(len, rows.values())) // 16


@given(blocks, st.data())
def test_a_row_that_is_not_what_counted_shows(rows: Rows, data: st.DataObject) -> None:
    right = days_of(rows)
    place = data.draw(st.sampled_from(sorted(rows)))
    height, minute = place
    wrong = dict(rows)
    keys = wrong.pop(place)
    others = [
        wrong,
        rows | {place: keys[:-1] + bytes([keys[-1] ^ 1])},
        rows | {place: keys + KEYS[0]},
        rows | {place: keys[16:]},
        rows | {(6, minute): KEYS[0]},
        wrong | {(height + 6, minute): keys},
        wrong | {(height, minute + 9): keys},
    ]
    if len(keys) > 16:
        others.append(rows | {place: keys[16:] + keys[:16]})
    assert all(days_of(other) != right for other in others)
