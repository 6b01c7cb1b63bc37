"""Fixtures for the tests of the router."""

import time

import pytest

from tests.ledgerd.agent.routing.sources_kit import NOW_MS


@pytest.fixture
def fixed_date(monkeypatch):
    """Have the wall clock run on from NOW_MS."""
    real_ns = time.time_ns
    offset_ns = NOW_MS * 10**6 - real_ns()
    monkeypatch.setattr(time, "time_ns", lambda: real_ns() + offset_ns)
    monkeypatch.setattr(time, "time", lambda: time.time_ns() / 10**9)
