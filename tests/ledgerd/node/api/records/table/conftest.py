"""Small limits, so that a few hundred records pass through every stage of the table."""

import pytest

from ledgerd.node.api.records.table import partitions, sums


@pytest.fixture
def small_limits(monkeypatch):
    monkeypatch.setattr(partitions, "PARTITION_RECORDS", 60)
    monkeypatch.setattr(partitions, "STEP_RECORDS", 20)
    monkeypatch.setattr(partitions, "SMALL_SEGMENTS_MAX", 2)
    monkeypatch.setattr(sums, "UNSUMMED_RECORDS_MAX", 40)
    monkeypatch.setattr(sums, "NEW_ROWS_MIN", 120)
