"""A start with the clock far ahead changes nothing, and a carrier that was really stopped for long can start."""

import time
from datetime import UTC, datetime, timedelta

import pytest

from ledger.errors import ConfigError
from tests.integration.service.billing_model import NUMBERS, Call
from tests.integration.service.lone_carrier_kit import lone_carrier
from tests.integration.service.test_own_records import upload
from tests.integration.service.whole_way_kit import until_equal

TODAY = datetime.now(UTC).date()


def test_a_start_a_year_later_needs_the_date_to_be_confirmed(tmp_path, monkeypatch):
    real_ns, first_day = time.time_ns, TODAY - timedelta(3)

    def set_clock(days):
        monkeypatch.setattr(time, "time_ns", lambda: real_ns() + days * 86_400 * 10**9)

    def bill_another_call(count):
        call = Call(f"call-{count}", "beta", time.time_ns() / 1e9 - 3_600, 60, NUMBERS[0])
        alpha.send([alpha.cdr(call, "192.0.2.1")])

    def files():
        return {path: path.read_bytes() for path in alpha.carrier.path.rglob("*") if path.is_file()}

    def assert_start_is_refused():
        before = files()
        with pytest.raises(ConfigError, match="365 days after the service last ran"):
            alpha.start()
        assert files() == before

    with lone_carrier(tmp_path, monkeypatch) as alpha:
        terms = {"prices": upload(1), "terms": {"first_day": str(first_day)}}
        alpha.request("POST", "/v1/partners", {"partner": "beta", "trunks": ["192.0.2.1"], **terms})
        bill_another_call(1)
        until_equal(alpha.outcomes, {"in_account": (1, 60)})
        alpha.stop()

        set_clock(365)
        with pytest.raises(AssertionError, match="the clock shows"):
            alpha.command("confirm-clock", TODAY)
        assert_start_is_refused()
        # As release 1.2.0 leaves the directory.
        alpha.carrier.last_run.unlink()
        assert_start_is_refused()

        set_clock(0)
        alpha.start()
        bill_another_call(2)
        until_equal(alpha.outcomes, {"in_account": (2, 120)})
        alpha.stop()

        set_clock(365)
        alpha.command("confirm-clock", TODAY + timedelta(365))
        alpha.start()
        bill_another_call(3)
        until_equal(alpha.outcomes, {"in_account": (1, 60)})
