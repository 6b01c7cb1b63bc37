"""A time shift gives the calls of an own account the periods and rates of their right times."""

from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pytest

from tests.integration.carrier.billing.statements import forgeries
from tests.integration.carrier.billing.statements.kit import get
from tests.integration.legs.kit import CENTS_A_MINUTE, DAY, MIDNIGHT_S, Carrier, amounts_of, deck, make_calls, upload
from tests.integration.service.test_own_records import check, rows_of, settle_output
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError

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
    alpha.command("statement", "export", "beta", DAY, file)
    assert check(file).exit_code == 0
    starts = sorted(f"{datetime.fromtimestamp(int(call.setup_s), UTC):%F %T}" for call in right)
    assert sorted(row["start_utc"] for row in rows_of(file) if row["record"]) == starts
    exported = forgeries.rows_of(get(alpha, f"/statements/beta/{DAY}/cdrs"))
    assert sorted(row["start_time"][:19].replace("T", " ") for row in exported) == starts


def test_calls_that_reach_an_account_after_a_shift_get_their_right_times(alpha):
    """All calls were recorded before midnight, and took place after it. Oak and elm have two of beta's trunks."""
    own, of_oak, of_elm, held = [call._replace(setup_s=call.setup_s - 3_600) for call in make_calls(4)]
    alpha.request("POST", "/v1/partners/beta/rates", {"prices": deck(NEW_RATES["beta"]), "first_day": str(DAY)})
    addresses, terms = {"oak": "192.0.2.1", "elm": "192.0.2.2"}, {"first_day": str(EVE), "cycle": "day"}
    for name, address in addresses.items():
        body = {"partner": name, "prices": deck({"44": 5}), "trunks": [address], "terms": terms}
        alpha.request("POST", "/v1/partners", body)
    sources = zip([of_oak, of_elm, held], [*addresses.values(), "192.0.2.3"], strict=True)
    alpha.post_cdrs([own.cdr(), *(call.cdr() | {"src_ip": address} for call, address in sources)])
    alpha.wait_until_idle()
    # The shift of the former account applies, or else that of the new one.
    alpha.correct("oak", "shift", period=str(EVE), shift="+2h")
    alpha.correct("beta", "shift", period=str(EVE), shift="+1h")
    for name, address in addresses.items():
        alpha.request("PUT", f"/v1/trunks/{name}", {"trunks": []})
        alpha.command("trunks", "add", "beta", address)
        alpha.advance(2)
        alpha.correct(name, "reroute", period=str(EVE))
    alpha.wait_until_idle()
    right = [
        call._replace(setup_s=call.setup_s + 3_600 * hours) for call, hours in [(own, 1), (of_oak, 2), (of_elm, 1)]
    ]
    alpha.rebuild_database()
    rows = forgeries.rows_of(get(alpha, f"/statements/beta/{DAY}/cdrs"))
    starts = sorted(f"{datetime.fromtimestamp(int(call.setup_s), UTC):%FT%T}" for call in right)
    assert sorted(row["start_time"][:19] for row in rows) == starts

    alpha.command("trunks", "add", "beta", "192.0.2.3")
    alpha.wait_until_idle()
    for day in (EVE, DAY):
        with pytest.raises(RefusedError, match=r"1 call .* reached the account after its times were shifted"):
            close(alpha, day)
    since = f"{datetime.fromtimestamp(int(held.setup_s), UTC):%FT%T}"
    alpha.correct("beta", "shift", period=str(EVE), shift="+1h", since=since)
    alpha.wait_until_idle()
    assert close(alpha, DAY) == model([*right, held._replace(setup_s=held.setup_s + 3_600)])
