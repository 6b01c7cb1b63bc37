"""Known calls, written in random combinations of conventions, are rated correctly or flagged."""

import pytest

from tests.ledgerd.file_checks.calls.conventions import judge


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(20, 28), 1049, 1197, 1216, 1246, 1329, 1484, 7075, 7204])
def test_generated_calls_are_rated_correctly_or_flagged(seed, tmp_path):
    assert judge(seed, tmp_path) in {"right", "flagged"}
