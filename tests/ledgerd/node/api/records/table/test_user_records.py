"""Users' own records stay searchable, and change no figure but their own count, in every stage of the table."""

from random import Random

import pytest
from msgspec.structs import replace

from ledger.util.time_units import DAY_MS, HOUR_MS
from tests.ledgerd.node.api.records.table.kit import History, expected_sums, figures, matching, opened, search

PREFIX = bytes.fromhex("757365722d726563")


class HistoryWithUsers(History):
    """Half of the records have the prefix, or all but its last byte. Some of them have energy."""

    def _call(self):
        call = super()._call()
        draw = self._random
        marked = draw.choice([PREFIX, PREFIX, PREFIX[:7], b"", b"", b""])
        energy = draw.choice([None, None, call.energy])
        return replace(call, call_commitment=marked + call.call_commitment[len(marked) :], energy=energy)


def is_users(row):
    record = row.record
    return row.counts and record.call_commitment[:8] == PREFIX and record.version == 1 and record.energy is None


@pytest.mark.usefixtures("small_limits")
async def test_figures_leave_out_users_records_and_searches_find_them(tmp_path):
    history, draw = HistoryWithUsers(3), Random(3)
    for _ in range(16):
        await history.add_block(draw.choice([0, 0, 0, HOUR_MS, DAY_MS]))
    table = opened(history.node, tmp_path)
    try:
        assert table.progress.summed_height
        assert sum(map(is_users, history.rows)) > 20
        assert any(row.record.energy and row.record.call_commitment[:8] == PREFIX for row in history.rows)
        for query in ({}, {"counts": "any"}, {"counts": "no"}, {"talk_above": "20"}, {"carrier": "carrier-b"}):
            rows = matching(history.rows, query)
            expected = expected_sums([row for row in rows if not is_users(row)])
            answer = figures(table, query, ("day",))
            assert answer["total"]["user_records"] == sum(map(is_users, rows))
            for name in ("records", "answered", "talk_ms"):
                by_day = sum(group[name] for group in answer["groups"]["day"]["rows"])
                assert (answer["total"][name], by_day) == (expected[name], expected[name])
            rated = [row for row in rows if row.record.quality and not is_users(row)]
            assert sum(scale["count"] for scale in answer["total"]["mos"]) == len(rated)
            found = {
                (each["tx_id"], each["index"], each["counts"], each["is_user_record"], each["mos_milli"])
                for each in search(table, query)
            }
            assert found == {
                (
                    row.tx_id,
                    row.index,
                    row.counts,
                    is_users(row),
                    row.record.quality and row.record.quality.mean.mos_milli,
                )
                for row in rows
            }
    finally:
        table.close()
