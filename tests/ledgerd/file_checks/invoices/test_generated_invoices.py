"""Whatever the conventions of deck and invoice, the result is right, or provisional and right with options."""

import pytest

from tests.ledgerd.file_checks.invoices.generated_invoices import judge


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(4), 4000, 4025, 5000, 5015, 5023, 7098, 7167])
def test_a_result_is_right_or_flagged(seed, tmp_path):
    assert judge(seed, tmp_path) in {"right", "right, but provisional", "flagged"}
