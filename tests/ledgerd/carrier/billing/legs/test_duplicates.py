"""A duplicate is found whenever it arrives, and whatever has happened to the file with the keys."""

import random
from pathlib import Path

import pytest

from ledgerd.carrier.billing.legs.call_database import FILE_NAME, KEYS_SUFFIX, CallDatabase
from ledgerd.carrier.billing.legs.called_numbers import UNKNOWN_NUMBER
from ledgerd.carrier.billing.legs.partner_records import RecordToMatch
from ledgerd.carrier.settlement.calls.live_matching import LiveMatcher
from tests.ledgerd.rating.days import DAY_MS, MIDNIGHT_MS


def repeats(record: RecordToMatch, earlier: RecordToMatch) -> bool:
    if (record.partner, record.is_ours, record.call_key) != (earlier.partner, earlier.is_ours, earlier.call_key):
        return False
    facts = [(one.number_key, one.start_ms, one.answer_ms, one.talk_ms) for one in (record, earlier)]
    is_answered_twice = None not in {record.call_key, record.answer_ms, earlier.answer_ms}
    # A hash is of number and minute, so two of different minutes may be of the same number.
    has_two_hashes = len({record.number_key, earlier.number_key} - {None}) == 2
    is_forwarded = has_two_hashes and record.start_ms // 60_000 == earlier.start_ms // 60_000
    return (record.number_key is not None and facts[0] == facts[1]) or (
        is_answered_twice and not is_forwarded and abs(record.start_ms - earlier.start_ms) <= 2_000
    )


@pytest.mark.slow
@pytest.mark.parametrize("mishap", ["none", "deleted", "damaged", "outdated", "expired"])
def test_duplicate_detection_matches_the_reference_definition(tmp_path: Path, mishap: str) -> None:
    draw, records = random.Random(mishap), []
    for number in range(600):
        start_ms = MIDNIGHT_MS - draw.randrange(2) * 30 * DAY_MS + 1_000 * draw.randrange(-4, 8) + draw.randrange(2)
        times = start_ms, draw.choice([None, start_ms]), 0
        keys = draw.choice([None, 1, 2, 2 + 2**31, 3]), draw.choice([None, 1, 2])
        records.append(RecordToMatch(draw.choice("ab"), 1, draw.random() < 0.5, str(number), b"", 1, *times, *keys))
    index, first_index = tmp_path / (FILE_NAME + KEYS_SUFFIX), b""
    for step in range(3):
        tables = CallDatabase(tmp_path / FILE_NAME, bytes(32), "alfa", 1)
        matcher = LiveMatcher(tables, lambda _, ours: [UNKNOWN_NUMBER] * len(ours))
        matcher.add_records(records[200 * step :][:200], step, MIDNIGHT_MS + step * 20 * DAY_MS * (mishap == "expired"))
        found = tables.fetch_rows(
            "SELECT coalesce(record_ours, record_theirs) FROM book.call WHERE outcome = 'duplicate'"
        )
        tables.close()
        first_index = first_index or index.read_bytes()
        if mishap == "deleted":
            index.unlink()
        elif mishap in {"damaged", "outdated"}:
            index.write_bytes(first_index if mishap == "outdated" else b"no database" * 1_000)
    expected = {one.place for at, one in enumerate(records) if any(repeats(one, other) for other in records[:at])}
    assert 100 < len(expected) < 500
    assert {place for (place,) in found} == expected
