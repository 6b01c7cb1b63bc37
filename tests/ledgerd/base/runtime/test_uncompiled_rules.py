"""A program logs at startup if its rules run uncompiled."""

import pytest
from structlog.testing import capture_logs

from ledgerd.base.runtime import uncompiled_rules


@pytest.mark.parametrize("reason", ["", "the source has changed since it was compiled"])
def test_only_uncompiled_rules_are_logged_with_the_reason(monkeypatch: pytest.MonkeyPatch, reason: str) -> None:
    monkeypatch.setattr(uncompiled_rules, "why_uncompiled", lambda: reason)
    with capture_logs() as logs:
        uncompiled_rules.log_if_uncompiled("ledgerd")
    assert [(log["event"], log["reason"]) for log in logs] == ([("rules run uncompiled", reason)] if reason else [])
