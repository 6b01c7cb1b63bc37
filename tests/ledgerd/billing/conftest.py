"""Fixtures for the tests of billing."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.ledgerd.settlement.carriers_kit import Carriers, at


@pytest.fixture(name="pair")
def _pair(tmp_path: Path) -> Iterator[Carriers]:
    """Return two carriers on 3 February 2027, who have no agreement yet."""
    pair = Carriers(tmp_path, at(34))
    yield pair
    pair.close()
