"""Fixtures that choose how a vault stores its records."""

import pytest

from tests.ledgerd.records.vault.old_rows.kit import store_rows


@pytest.fixture
def old_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    """Store records as the formats before 10 did."""
    store_rows(monkeypatch)


@pytest.fixture(params=["segments", "rows"])
def layout(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Run a test for both segments and old rows."""
    if request.param == "rows":
        store_rows(monkeypatch)
    return str(request.param)
