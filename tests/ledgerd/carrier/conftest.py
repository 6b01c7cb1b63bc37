"""Fixtures for the tests of the router, billing and settlement."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.ledgerd.carrier.mediation.router.sources_kit import NOW_MS
from tests.ledgerd.carrier.settlement.carriers_kit import Carriers, at


@pytest.fixture
def fixed_date(monkeypatch):
    """Have the wall clock run on from NOW_MS."""
    real_ns = time.time_ns
    offset_ns = NOW_MS * 10**6 - real_ns()
    monkeypatch.setattr(time, "time_ns", lambda: real_ns() + offset_ns)
    monkeypatch.setattr(time, "time", lambda: time.time_ns() / 10**9)


@pytest.fixture(name="pair")
def _pair(tmp_path: Path) -> Iterator[Carriers]:
    """Return two carriers on 3 February 2027, who have no agreement yet."""
    pair = Carriers(tmp_path, at(34))
    yield pair
    pair.close()
