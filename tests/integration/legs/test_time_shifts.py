"""A time shift gives the calls of an own account the periods and rates of their right times."""

from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pytest

from tests.integration.legs.kit import CENTS_A_MINUTE, DAY, MIDNIGHT_S, Carrier, amounts_of, deck, make_calls, upload
from tests.integration.service.test_own_records import check, rows_of, settle_output
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError
from tests.integration.statements import forgeries
from tests.integration.statements.kit import get

EVE = DAY - timedelta(1)
NEW_RATES = {"beta": {"44": 7, "447": 20}}
STATEMENTS = "/chains/beta-own/v1/settlement/statements/beta"


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        carrier.add_partners()
        yield carrier


def model(calls):
    """Return what beta owes for calls at their right times. Its rates rise at midnight."""
    return sum(
        amounts_of([call], NEW_RATES if call.setup_s >= MIDNIGHT_S else CENTS_A_MINUTE)["beta"] for call in calls
    )


def close(alpha, day):
    body = {"partner": "beta", "period": str(day), "step": "send"}
    alpha.request("POST", "/chains/beta-own/v1/settlement/balances", body)
    (payment,) = alpha.request("GET", f"{STATEMENTS}/{day}")["payments"]
    return Decimal(payment["amount"])


def test_shifted_calls_are_billed_once_at_the_rates_of_their_right_times(alpha, tmp_path):
    *recorded, later = [call._replace(setup_s=call.setup_s - 3_600) for call in make_calls(9)]
    alpha.request("POST", "/v1/partners/beta/rates", {"prices": deck(NEW_RATES["beta"]), "first_day": str(DAY)})
    alpha.deliver(recorded, "live")
    alpha.correct("beta", "correct", period=str(EVE), file=upload("call_id,seconds\ncall-3@example.com,1000\n"))
    recorded[3] = recorded[3]._replace(talk_s=1_000)
    alpha.command("erase", recorded[2].called, "--reason", "letter")
    alpha.wait_until_idle()
    first = close(alpha, EVE)
    assert first == model(recorded[:4])
    with pytest.raises(RefusedError, match="no earlier shift to undo"):
        alpha.correct("beta", "shift", shift="0")

    alpha.correct("beta", "shift", period=f"{EVE}..{DAY}", shift="-2h")
    # After a closing, it takes effect with the next block.
    alpha.advance(90)
    settle_output(alpha, f"correction shift beta {EVE}..{DAY} --by +30m --reason Clock --chain beta-own")
    # It is recorded after the shift, with its right time.
    alpha.deliver([later], "live")
    alpha.correct("beta", "correct", file=upload("call_id,seconds\ncall-2@example.com,2000\n"))
    recorded[2] = recorded[2]._replace(talk_s=2_000)
    right = [*(call._replace(setup_s=call.setup_s + 1_800) for call in recorded), later]
    alpha.wait_until_idle()
    draft = alpha.request("GET", f"{STATEMENTS}/{DAY}")["payments"]
    alpha.rebuild_database()
    assert alpha.request("GET", f"{STATEMENTS}/{DAY}")["payments"] == draft
    assert first + close(alpha, DAY) == model(right) != model([*recorded, later])
    assert "remainder" not in alpha.outcomes()

    file = tmp_path / "statement.zip"
    alpha.command("partner", "statement", "beta", DAY, file)
    assert check(file).exit_code == 0
    starts = sorted(f"{datetime.fromtimestamp(int(call.setup_s), UTC):%F %T}" for call in right)
    assert sorted(row["start_utc"] for row in rows_of(file) if row["record"]) == starts
    exported = forgeries.rows_of(get(alpha, f"/statements/beta/{DAY}/cdrs"))
    assert sorted(row["start_time"][:19].replace("T", " ") for row in exported) == starts
