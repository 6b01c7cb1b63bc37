"""The check of duplicates finds twins across the edges of its parts."""

import random
from contextlib import closing

import pytest

from ledgerd.carrier.audit import workspace
from ledgerd.carrier.audit.duplicates import check_duplicates
from ledgerd.carrier.audit.findings import Findings
from ledgerd.carrier.audit.scope import Scope


@pytest.mark.parametrize("part_rows", [7, 1_000])
def test_each_wrong_mark_is_reported_once(tmp_path, monkeypatch, part_rows):
    monkeypatch.setattr(workspace, "PART_ROWS", part_rows)
    dice = random.Random(1)
    legs = [(1_000 * dice.randrange(20), key, dice.randrange(12), dice.random() < 0.5) for key in range(60)]
    wrong = 0
    for leg in legs:
        start_ms, _, call, is_duplicate = leg
        twins = [other for other in legs if other != leg and other[2] == call and abs(other[0] - start_ms) <= 2_000]
        has_billed_twin = any(not is_marked for *_, is_marked in twins)
        wrong += not (has_billed_twin or any(twin < leg for twin in twins)) if is_duplicate else has_billed_twin
    records = f"""SELECT *, 'beta' AS partner, true AS is_ours, false AS is_dropped, 1 AS talk_ms, 1 AS number_key,
        1 AS recorded_ring_ms, 1 AS recorded_talk_ms, '44' AS number
        FROM (VALUES {", ".join(map(str, legs))}) legs(start_ms, key, call_key, is_duplicate)"""
    with closing(workspace.Workspace(tmp_path, findings := Findings())) as work:
        check_duplicates(work, records, Scope.of((0, 0)))
    assert findings.problem_counts == {"legs": wrong}
