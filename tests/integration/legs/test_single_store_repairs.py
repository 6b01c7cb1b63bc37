"""Each repair that the manual advises for one store ends at the right amounts."""

import shutil
import sqlite3
from contextlib import closing
from datetime import timedelta
from decimal import Decimal

import msgspec
import pytest

from ledgerd.carrier.audit.audit import audit_carrier
from ledgerd.carrier.audit.text_report import describe_report
from tests.integration.carrier.backoffice.imports.sources_kit import list_copies_as_release_1_4, make_day
from tests.integration.legs.kit import ADDRESSES, CENTS_A_MINUTE, DAY, Carrier, amounts_of, deck, make_calls, upload
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError, until


@pytest.fixture
def alpha(tmp_path):
    """Yield a carrier that must pass the audit after its test."""
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        carrier.add_partners()
        yield carrier
        carrier.audit()


@pytest.mark.parametrize(("first", "again"), [("live", "export"), ("export", "live"), ("live", "live")])
@pytest.mark.parametrize("part", ["agent/vault", "chains/alpha-own/data/vault"])
def test_calls_that_are_resent_after_a_vault_was_put_back_are_billed_once(alpha, monkeypatch, part, first, again):
    monkeypatch.setattr("ledgerd.carrier.mediation.router.forgotten_calls.STEP_RECORDS", 8)
    calls = make_calls(40)
    alpha.deliver(calls[:15], "live")
    backup = alpha.back_up()
    alpha.deliver(calls[15:30], first)
    alpha.put_back(backup, part)
    until(lambda: "replaced with an older copy" in " ".join(alpha.run("doctor").split()))

    alpha.deliver(calls, again)
    alpha.command("resent")
    assert alpha.close_day() == amounts_of(calls)
    assert "remainder" not in alpha.outcomes()


def test_a_missing_side_that_was_resent_after_a_backup_is_no_task_after_the_restore(alpha):
    calls = make_calls(4)
    alpha.post_cdrs({name: value for name, value in call.cdr().items() if name != "src_ip"} for call in calls)
    alpha.wait_until_idle()
    backup = alpha.back_up()
    alpha.deliver(calls, "live")
    alpha.put_back(backup, "agent/vault")
    alpha.deliver(calls, "live")
    alpha.command("resent")
    alpha.advance(60)
    assert alpha.close_day() == amounts_of(calls)


@pytest.mark.parametrize("has_outage", [False, True])
def test_a_restored_router_lacks_only_the_days_that_the_chain_lacks_too(alpha, has_outage):
    """The calls of the last three days arrive after the backup. With an outage, the feed ends after the first."""
    earlier = [call for back in (5, 4, 3) for call in make_day(back)]
    later = [call for back in ((2,) if has_outage else (2, 1, 0)) for call in make_day(back)]
    alpha.deliver(earlier, "live")
    backup = alpha.back_up()
    alpha.deliver(later, "live")
    alpha.put_back(backup, "agent/vault")
    alpha.deliver(later, "export")
    alpha.command("resent")
    if has_outage:
        with pytest.raises(RefusedError, match=f"an estimated .* sent none since {DAY - timedelta(1)} 00:00"):
            alpha.close_day()
    else:
        assert alpha.close_day() == amounts_of(make_day(0))


def test_the_audit_lists_the_rows_that_the_routers_vault_has_lost_and_accepts_no_other_gap(alpha, tmp_path):
    calls = make_calls(9)
    alpha.deliver(calls[:2], "live")
    backup = alpha.back_up()
    alpha.deliver(calls[2:5], "live")
    alpha.put_back(backup, "agent/vault")
    alpha.restart()
    alpha.deliver(calls[2:7], "live")
    alpha.deliver(calls[7:], "live")
    alpha.command("resent")
    alpha.advance(60)
    assert "rows whose manifests were lost with the router's vault: 3" in "\n".join(describe_report(alpha.audit()))

    # An editor hides a row of the last batch in a gap: without a note of it, and with one.
    for has_note, check in (False, "rows"), (True, "checkpoints"):
        home = shutil.copytree(alpha.carrier.path, tmp_path / check)
        with closing(sqlite3.connect(home / "agent/vault/vault.sqlite")) as db, db:
            stored = {number: msgspec.msgpack.decode(body) for number, _, body in db.execute("SELECT * FROM manifest")}
            number = max(number for number, manifest in stored.items() if manifest[2])
            first_row, end_row, counts, chain, note = stored[number]
            assert note is None
            counts[0][2] -= 1
            edited = [first_row + 1, end_row, counts, chain, first_row if has_note else None]
            db.execute("UPDATE manifest SET body = ? WHERE number = ?", [msgspec.msgpack.encode(edited), number])
        assert check in {problem.check for problem in audit_carrier(home).problems}


@pytest.mark.parametrize("is_confirmed", [True, False])
def test_legs_that_were_rebuilt_without_the_vault_are_priced_once_their_cdrs_are_resent(alpha, is_confirmed):
    calls = make_calls(8)
    alpha.deliver(calls[:3], "live")
    backup = alpha.back_up()
    alpha.deliver(calls[3:], "live")
    alpha.put_back(backup, "chains/alpha-own/data/vault")
    alpha.rebuild_database()
    with pytest.raises(RefusedError, match="without a price"):
        alpha.close_day("beta")
    if is_confirmed:
        # By now, the service rarely looks for the numbers by itself.
        alpha.advance(160)
    alpha.deliver(calls, "live")
    if is_confirmed:
        alpha.command("resent")
        alpha.advance(3)
        assert alpha.close_day() == amounts_of(calls)
    else:
        alpha.advance(90)
        assert not alpha.audit().accounts[0].unpriced_calls


def decide(alpha, action, group):
    body = {"action": action, "cause": group["cause"], "last_ms": group["last_ms"]}
    return alpha.request("POST", "/v1/rejected-calls", body)["groups"]


def test_calls_and_tasks_outlast_the_routers_vault(alpha):
    *calls, one_sided = make_calls(20)
    twins, calls = calls[:4], calls[4:]
    alpha.post_cdrs(call.cdr() | {"call_id": f"{server}-{call.serial}@a"} for call in twins for server in "ab")
    alpha.wait_until_idle()
    alpha.stop()
    times = [(int(1000 * call.setup_s), call.talk_s) for call in twins]
    list_copies_as_release_1_4(alpha.carrier.spool / "vault", ADDRESSES, times)
    alpha.restart()
    (recorded,) = alpha.request("GET", "/v1/rejected-calls")["groups"]
    alpha.post_cdrs([{name: value for name, value in one_sided.cdr().items() if name != "src_ip"}])
    alpha.deliver(calls[:10], "live")
    alpha.stop()
    shutil.rmtree(alpha.carrier.path / "agent/vault")
    alpha.restart()

    alpha.deliver(calls, "export")
    alpha.command("resent")
    assert alpha.request("GET", "/v1/rejected-calls")["groups"] == [recorded]
    with pytest.raises(RefusedError, match="may have been recorded twice"):
        alpha.close_day()
    for partner in ADDRESSES:
        rows = "".join(f"b-{call.serial}@a\n" for call in twins)
        alpha.correct(partner, "withdraw", file=upload(f"call_id\n{rows}"))
    decide(alpha, "dismiss", recorded)
    alpha.wait_until_idle()
    with pytest.raises(RefusedError, match="no known customer"):
        alpha.close_day()
    alpha.deliver([one_sided], "live")
    assert alpha.close_day() == amounts_of([*twins, *calls, one_sided])


def test_held_calls_and_a_further_side_are_not_lost_with_the_routers_vault(alpha):
    first, half, held = make_calls(3)
    alpha.post_cdrs([first.cdr(), {name: value for name, value in half.cdr().items() if name != "dst_ip"}])
    alpha.post_cdrs([held.cdr() | {"src_ip": "192.0.2.77", "dst_ip": "192.0.2.88"}])
    alpha.wait_until_idle()
    longer = half._replace(talk_s=half.talk_s + 5)
    alpha.deliver([first, longer], "export")
    (doubtful,) = alpha.request("GET", "/v1/rejected-calls")["groups"]
    alpha.stop()
    shutil.rmtree(alpha.carrier.path / "agent/vault")
    alpha.restart()

    decide(alpha, "discard", doubtful)
    alpha.command("trunks", "one-sided", "own")
    alpha.wait_until_idle()
    with pytest.raises(RefusedError, match="calls that were lost with a restored or deleted file"):
        alpha.close_day()
    alpha.deliver([held], "live")
    alpha.command("resent")
    expected = amounts_of([first, half, held])["beta"], amounts_of([first, longer, held])["gamma"]
    assert tuple(alpha.close_day().values()) == expected


def test_calls_are_billed_once_after_the_agent_was_put_back_from_a_disk_snapshot(alpha, tmp_path):
    calls, agent = make_calls(20), alpha.carrier.spool
    alpha.deliver(calls[:5], "live")
    alpha.stop()
    shutil.copytree(agent, tmp_path / "snapshot")
    alpha.restart()
    alpha.deliver(calls[5:15], "live")
    alpha.stop()
    shutil.rmtree(agent)
    shutil.copytree(tmp_path / "snapshot", agent)
    alpha.restart()
    alpha.deliver(calls, "export")
    assert "replaced with an older copy" in " ".join(alpha.run("doctor").split())
    alpha.command("resent")
    assert alpha.close_day() == amounts_of(calls)
    assert "remainder" not in alpha.outcomes()


@pytest.mark.parametrize("step", ["correction", "deck"])
def test_a_step_that_a_restored_account_has_lost_leaves_its_legs(alpha, step):
    alpha.deliver(calls := make_calls(2), "live")
    backup, longer = alpha.back_up(), upload("call_id,seconds\ncall-0@example.com,1000\n")
    if step == "correction":
        alpha.correct("beta", "correct", file=longer)
    else:
        alpha.request("POST", "/v1/partners/beta/rates", {"prices": deck({"44": 50, "447": 60}), "first_day": str(DAY)})
    alpha.wait_until_idle()
    alpha.put_back(backup, "chains/alpha-own/settlement/accounts/beta")
    alpha.command("books", "confirm", "--account", "beta", "--yes")
    alpha.restart()
    alpha.wait_until_idle()
    if step == "correction":
        alpha.correct("beta", "correct", file=longer)
        alpha.wait_until_idle()
        calls[0] = calls[0]._replace(talk_s=1_000)
    assert alpha.close_day("beta") == {"beta": amounts_of(calls)["beta"]}


def test_an_older_trunks_file_stops_the_closing_until_its_calls_are_corrected(alpha):
    calls, terms = make_calls(8), {"first_day": str(DAY), "cycle": "day"}
    alpha.request("POST", "/v1/partners", {"partner": "oak", "prices": deck({"44": 5, "447": 9}), "terms": terms})
    older = alpha.carrier.trunks.read_text()
    transfer = "trunks", "transfer", "oak", "beta", "--since", f"{DAY}T01:00"
    alpha.command(*transfer)
    alpha.wait_until_idle()
    alpha.deliver(calls[:6], "live")
    alpha.stop()
    alpha.carrier.trunks.write_text(older)
    alpha.restart()
    alpha.deliver(calls[6:], "live")
    with pytest.raises(RefusedError, match="the trunks lack changes"):
        alpha.close_day()
    assert "repeated the lost changes of trunks" in " ".join(alpha.run("doctor").split())

    alpha.command(*transfer)
    alpha.wait_until_idle()
    alpha.correct("beta", "reroute")
    alpha.command("books", "confirm", "--yes")
    alpha.wait_until_idle()
    of_oak = amounts_of(calls[4:], {"oak": {"44": 5, "447": 9}})
    assert alpha.close_day("oak") == of_oak != {"oak": Decimal(0)}
    assert alpha.close_day() == amounts_of(calls) | {"beta": amounts_of(calls[:4])["beta"]}


@pytest.mark.parametrize("is_running", [True, False])
def test_unbilled_calls_of_an_erased_number_keep_their_prices_in_a_rebuilt_database(alpha, is_running):
    calls = [call._replace(called="+447700900123") if call.serial % 4 else call for call in make_calls(12)]
    alpha.deliver(calls, "live")
    if not is_running:
        alpha.stop()
    alpha.command("erase", "+447700900123", "--reason", "letter")
    alpha.rebuild_database()
    rates = CENTS_A_MINUTE | {"beta": {"44": 7, "447": 20}}
    alpha.request("POST", "/v1/partners/beta/rates", {"prices": deck(rates["beta"]), "first_day": str(DAY)})
    alpha.wait_until_idle()
    assert alpha.close_day() == amounts_of(calls, rates)
