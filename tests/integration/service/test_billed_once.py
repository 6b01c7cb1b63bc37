"""Each side of a call is billed once, with its corrected duration, or its period cannot be closed."""

import base64
import shutil
import threading
from functools import partial
from unittest.mock import AsyncMock, Mock

import pytest
from typer.testing import CliRunner

from ledger.errors import LedgerError
from ledgerd.carrier.service.account_api.database_socket import open_database
from ledgerd.cli import ledgerctl
from tests.integration.service.billing_model import Call
from tests.integration.service.history_kit import DECK, day, export, newcomer
from tests.integration.service.whole_way_kit import OWN_ADDRESS, RefusedError, until, until_equal
from tests.kits.waiting import WAIT_S
from tests.virtual.dates import first_noon

pytestmark = pytest.mark.usefixtures("virtual_machine")

AGE, TRUNK, CUSTOMER, LONDON = 70, "192.0.2.1", "192.0.2.9", "442079460123"
SUPPLIERS = ("beta", "gamma", "delta")
IN_UTC = {"timezone": "UTC"}


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    monkeypatch.setattr("ledgerd.carrier.backoffice.trunks.moves.release.SEARCH_S", WAIT_S)
    with newcomer(tmp_path, monkeypatch) as service:
        for name in SUPPLIERS:
            service.add_supplier(name)
        give_trunk(service, "beta")
        yield service


def upload(data):
    return {"name": "file.csv", "data": base64.b64encode(data).decode()}


def give_trunk(alpha, partner, address=TRUNK):
    name, direction = ("out", "outgoing") if address == TRUNK else ("in", "incoming")
    trunk = {"partner": partner, "direction": direction, "address": [address]}
    until(lambda: alpha.request("PUT", f"/v1/declared-trunks/{name}", trunk))


def add_customer(alpha, name, **more):
    alpha.add_supplier(name, prices=upload(DECK), **more)


def cdr(alpha, name, seconds, *, age=AGE, after_s=7, source=OWN_ADDRESS, called=LONDON):
    return alpha.cdr(
        Call(name, "alpha", first_noon().timestamp() - 86_400 * age + after_s, seconds, called), TRUNK, src_ip=source
    )


def post(alpha, partner, path, **more):
    body = {"partner": partner, "period": str(day(AGE))} | more
    return alpha.request("POST", f"/chains/{partner}-own/v1/settlement/{path}", body)


def correct(alpha, partner, call_id, seconds):
    file = upload(f"call_id,seconds\n{call_id},{seconds}\n".encode())
    until(lambda: post(alpha, partner, "corrections", kind="correct", reason="Late BYE", file=file))


def apply_trunks(alpha, partner, **more):
    return post(alpha, partner, "corrections/reroute", reason="Wrong trunk", **more)


def expect(alpha, **cents):
    expected = dict.fromkeys(SUPPLIERS, 0) | cents
    until_equal(lambda: ({name: 100 * alpha.owed_to(name) for name in expected}), expected)


def obstacles(alpha, partner, period=None):
    return alpha.request("GET", f"/chains/{partner}-own/v1/settlement/statements/{partner}/{period or day(AGE)}")[
        "obstacles"
    ]


@pytest.mark.parametrize("source", [OWN_ADDRESS, CUSTOMER], ids=["delivered", "still held"])
def test_one_action_moves_both_accounts_with_the_corrected_durations(alpha, source, monkeypatch):
    cdrs = [cdr(alpha, name, 100, source=source) for name in ("one", "twin")]
    alpha.send(cdrs)
    correct(alpha, "beta", "one", 30)
    for owner, applied_to in [
        ("gamma", "beta"),
        ("beta", "beta"),
        ("gamma", "beta"),
        ("alpha", "gamma"),
        ("delta", "gamma"),
    ]:
        give_trunk(alpha, owner)
        # A held call that no account has follows its trunk, and may arrive before this request.
        apply_trunks(alpha, applied_to, may_be_empty=(source, owner) == (CUSTOMER, "delta"))
        expect(alpha, **({} if owner == "alpha" else {owner: 130}))
    correct(alpha, "delta", "twin", 0)
    # The CDRs below arrive before the move is completed in the background.
    monkeypatch.setattr("ledgerd.carrier.backoffice.trunks.moves.completion._Progress.save", Mock())
    give_trunk(alpha, "beta")
    assert apply_trunks(alpha, "beta")["restored"] == 1
    expect(alpha, beta=30)

    alpha.add_supplier("omega")
    give_trunk(alpha, "omega")
    alpha.send([*cdrs, cdr(alpha, "new", 1)])
    expect(alpha, beta=30, omega=1)


def test_both_sides_move_to_partners_whose_rates_follow_after_a_restart(alpha):
    add_customer(alpha, "first")
    give_trunk(alpha, "first", CUSTOMER)
    alpha.send([cdr(alpha, "one", 100, source=CUSTOMER)])
    correct(alpha, "beta", "one", 30)
    correct(alpha, "first", "one", 40)
    for partner in ("second", "omega"):
        add_customer(alpha, partner, terms={"first_day": str(day(1))})
    give_trunk(alpha, "second", CUSTOMER)
    give_trunk(alpha, "omega")
    for partner in ("first", "beta"):
        apply_trunks(alpha, partner)
    alpha.rebuild()
    for partner, deck in (("second", "prices"), ("omega", "their_prices")):
        rates = {deck: upload(DECK), "first_day": str(day(AGE)), "answers": {"rate_unit": "minute"}}
        until(partial(alpha.request, "POST", f"/v1/partners/{partner}/rates", rates))
    expect(alpha, first=0, second=-40, omega=30)
    until_equal(lambda: obstacles(alpha, "second") + obstacles(alpha, "omega"), [])


def test_old_calls_move_before_the_agent_has_the_new_trunks(alpha, monkeypatch):
    alpha.send([cdr(alpha, "one", 100)])
    expect(alpha, beta=100)
    with monkeypatch.context() as patch:
        patch.setattr("ledgerd.carrier.service.chain_runner.ChainRunner._update_linking", AsyncMock())
        give_trunk(alpha, "gamma")
        assert apply_trunks(alpha, "beta")["stranded"] == []
    alpha.stop()
    alpha.start()
    expect(alpha, gamma=100)
    (source,) = alpha.request("GET", "/v1/sources")["sources"]
    assert {fate: rows for fate, rows in source["rows"].items() if rows} == {"read": 1, "recorded": 1}


def test_no_route_or_command_shows_or_signs_a_move_that_is_half_done(alpha, monkeypatch):
    def interrupt(*_, **__):
        raise LedgerError("interrupted")

    def read_accounts():
        accounts = alpha.request("GET", "/chains/alpha-own/v1/settlement/accounts")["accounts"]
        return {
            each["partner"]: pay["amount"] for each in accounts for one in each["periods"] for pay in one["payments"]
        }

    alpha.send([cdr(alpha, "one", 100)])
    correct(alpha, "beta", "one", 30)
    expect(alpha, beta=30)
    give_trunk(alpha, "gamma")
    with monkeypatch.context() as patch, open_database(alpha.carrier.own_chain.settlement) as earlier_command:
        patch.setattr("ledgerd.carrier.mediation.trunks.move_gate.WAIT_S", 0.2)
        patch.setattr("ledgerd.carrier.billing.corrections.rerouting.send_changes", interrupt)
        with pytest.raises(RefusedError, match="interrupted"):
            apply_trunks(alpha, "beta")
        with pytest.raises(RefusedError, match="calls are being moved"):
            read_accounts()
        with pytest.raises(LedgerError, match="calls are being moved"):
            earlier_command.fetch_rows("FROM book.seen")
        for command in (f"statement show gamma {day(AGE)}", f"copy-database {alpha.carrier.path}/copy.duckdb"):
            result = CliRunner().invoke(ledgerctl.app, f"{command} --chain gamma-own --home {alpha.carrier.path}")
            assert "calls are being moved" in str(result.exception)
        for partner in ("beta", "gamma"):
            with pytest.raises(RefusedError, match="not yet in the account"):
                post(alpha, partner, "balances", step="send", missing=1)
    # The service completes the command, and the first response has the whole move.
    assert until(read_accounts) == {"beta": "0.00", "gamma": "0.30"}
    post(alpha, "gamma", "balances", step="send")

    give_trunk(alpha, "delta")
    apply_trunks(alpha, "gamma")
    accounts = read_accounts()
    assert (accounts["beta"], accounts["delta"]) == ("0.00", "0.30")


def test_a_call_that_was_lost_between_two_accounts_is_passed_on_again(alpha):
    alpha.send([cdr(alpha, "one", 100)])
    correct(alpha, "beta", "one", 30)
    add_customer(alpha, "omega", terms={"first_day": str(day(1))})
    give_trunk(alpha, "omega")
    apply_trunks(alpha, "beta")
    expect(alpha)
    alpha.stop()
    shutil.rmtree(alpha.carrier.spool / "vault")
    alpha.start()
    rates = {"their_prices": upload(DECK), "first_day": str(day(AGE)), "answers": {"rate_unit": "minute"}}
    until(partial(alpha.request, "POST", "/v1/partners/omega/rates", rates))
    until(lambda: "moving" in [obstacle["kind"] for obstacle in obstacles(alpha, "omega")])
    apply_trunks(alpha, "beta")
    expect(alpha, omega=30)


def test_a_week_that_was_never_imported_needs_a_confirmation(alpha):
    def send(ages):
        alpha.send([cdr(alpha, f"{age}-{n}", 1, age=age, after_s=60 * n) for age in ages for n in range(10)])

    period = f"{day(80)}..{day(70)}"
    send([80, 79, 71, 70])
    expect(alpha, beta=40)
    (obstacle,) = until(lambda: obstacles(alpha, "beta", period), lambda found: found[0]["kind"] == "silent_days")
    assert f"70 calls (1.2 minutes) from {day(78)} to {day(72)}" in obstacle["text"]
    with pytest.raises(RefusedError, match="for which none have arrived"):
        post(alpha, "beta", "balances", step="send", period=period)
    post(alpha, "beta", "balances", step="send", period=f"{day(80)}..{day(78)}", missing=10)
    send(range(72, 78))
    until_equal(lambda: obstacles(alpha, "beta", f"{day(77)}..{day(70)}"), [])


def test_an_export_and_a_platform_bill_their_common_calls_once(alpha):
    add_customer(alpha, "first")
    give_trunk(alpha, "first", CUSTOMER)
    alpha.send([cdr(alpha, "before", 99.4, after_s=7.8), cdr(alpha, "other", 200, age=71, called="442079460999")])
    expect(alpha, beta=300)
    file = alpha.upload(export({70: 100, 71: 200, 72: 400, 73: 800}))
    alpha.run_job(file, "import", choices=IN_UTC, partner="beta")
    expect(alpha, beta=1_700)
    alpha.send([cdr(alpha, "after", 400, age=72, after_s=4.5, source=CUSTOMER), cdr(alpha, "longer", 803, age=73)])
    expect(alpha, beta=1_700, first=-400)
    (doubt,) = until(lambda: alpha.request("GET", "/v1/rejected-calls")["groups"])
    assert (doubt["cause"], doubt["cdrs"]) == (
        "possible duplicate of a call that was recorded with another duration",
        1,
    )
    assert "dead_letters" in [obstacle["kind"] for obstacle in obstacles(alpha, "beta", f"{day(73)}..{day(70)}")]
    alpha.request(
        "POST", "/v1/rejected-calls", {"action": "record", **{key: doubt[key] for key in ("cause", "last_ms")}}
    )
    expect(alpha, beta=2_503, first=-400)
    until_equal(lambda: obstacles(alpha, "beta", f"{day(73)}..{day(70)}"), [])


def withdraw_held_call(alpha):
    """Leave a call that was corrected to 30 s in no account. It is held, so it follows its trunk without a command."""
    alpha.send([cdr(alpha, "one", 100, source=CUSTOMER)])
    correct(alpha, "beta", "one", 30)
    give_trunk(alpha, "alpha")
    apply_trunks(alpha, "beta")
    expect(alpha)
    until_equal(lambda: obstacles(alpha, "beta"), [])


def test_a_call_that_follows_its_trunk_stops_the_closing_until_it_has_its_corrected_duration(alpha, monkeypatch):
    withdraw_held_call(alpha)
    with monkeypatch.context() as patch:
        patch.setattr("ledgerd.carrier.backoffice.trunks.moves.account_sides.AccountSides.correct", Mock())
        give_trunk(alpha, "delta")
        expect(alpha, delta=100)
        assert "waiting" in [obstacle["code"] for obstacle in obstacles(alpha, "delta")]
        assert obstacles(alpha, "beta") == []
    until(lambda: post(alpha, "delta", "balances", step="send"))
    expect(alpha, delta=30)


def test_a_call_on_its_way_to_another_account_is_not_restored(alpha, monkeypatch):
    def stall(delivery):
        if delivery.oldest_ms is not None:
            is_delivered.set()
        return []

    is_delivered = threading.Event()
    withdraw_held_call(alpha)
    with monkeypatch.context() as patch:
        patch.setattr("ledgerd.carrier.backoffice.trunks.moves.release.SEARCH_S", 0)
        patch.setattr("ledgerd.agent.delivery.delivery.Delivery._take_unsent", stall)
        give_trunk(alpha, "delta")
        until(is_delivered.is_set)
        give_trunk(alpha, "beta")
        assert [calls["reason"] for calls in apply_trunks(alpha, "beta")["stranded"]] == ["untraced"]
    assert apply_trunks(alpha, "beta")["restored"] == 1
    expect(alpha, beta=30)


def test_a_side_whose_trunk_is_never_assigned_is_shown_as_expired_and_stays_a_task(alpha, monkeypatch):
    alpha.send([cdr(alpha, "one", 100, age=3, source=CUSTOMER)])
    until_equal(alpha.open_calls, {"no_customer": 1})
    alpha.stop()
    monkeypatch.setattr("ledgerd.carrier.mediation.router.router.HOLD_MS", 0)
    monkeypatch.setattr("ledgerd.carrier.mediation.routed_calls.held_calls.LONGER_HOLD_MS", 0)
    monkeypatch.setattr("ledgerd.carrier.mediation.router.router.UPKEEP_S", 0.5)
    alpha.start()
    until(lambda: "expired" in alpha.outcomes())
    assert alpha.open_calls() == {"no_customer": 1}
    assert alpha.outcomes() == {"in_account": (1, 100), "expired": (1, 100)}
