"""Known calls, written in random combinations of conventions, are rated correctly or flagged."""

from __future__ import annotations

import pytest

from tests.ledgerd.settlement.conventions import judge


@pytest.mark.parametrize("seed", [*range(20, 28), 1049, 1197, 1216, 1246, 1329, 1484, 7075, 7204])
def test_the_amount_is_right_or_provisional_and_every_row_is_counted(seed, tmp_path):
    assert judge(seed, tmp_path) in {"right", "flagged"}
