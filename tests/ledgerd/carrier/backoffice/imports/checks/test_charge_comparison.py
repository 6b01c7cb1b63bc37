"""Tests the doubt about a file whose charges differ from ours."""

from unittest.mock import Mock

import pytest

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.backoffice.imports.checks import charge_comparison
from ledgerd.carrier.backoffice.imports.checks.source_messages import StatedCharge, StatedCharges
from ledgerd.carrier.mediation.routed_calls.quotes import Quote, QuotedCall


def test_doubt_counts_a_partners_calls_in_every_currency(monkeypatch: pytest.MonkeyPatch) -> None:
    """If a partner's currency changes within a file, the differing calls before and after the change all count."""
    calls = [QuotedCall("beta", "incoming", "", "+442079460100", "", day * DAY_MS, 60_000) for day in range(5)]
    quotes = [Quote(1000, "EUR")] * 3 + [Quote(1000, "USD")] * 2
    monkeypatch.setattr(charge_comparison, "quote_calls", lambda *_: quotes)
    monkeypatch.setattr(charge_comparison, "digest_of_rates", lambda *_: b"")
    stated = StatedCharges([StatedCharge(call, "0.50", None, ("cost",)) for call in calls], unrouted=0, step=1)

    (doubt,) = charge_comparison.check_charges(Mock(), stated).doubts

    assert (doubt.calls, doubt.seconds) == (5, 300)
