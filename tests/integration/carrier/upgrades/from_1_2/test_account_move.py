"""A directory that release 1.2.0 wrote continues on the carrier's chain, through kills and a full disk."""

import errno
import json
import os
import signal
import subprocess
import sys
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import timedelta
from itertools import count
from pathlib import Path

import pytest
from harness.earlier_releases import RELEASES, python_of, unpack_commit
from typer.testing import CliRunner

from ledgerd.agent.dead_letters.queue import DeadLetterQueue, corrected_document_event
from ledgerd.carrier.service.former_chains import FormerChains
from ledgerd.cli.verify import verify
from tests.integration.carrier.billing.statements import kit
from tests.integration.carrier.billing.statements.forgeries import rows_of, unzip
from tests.integration.carrier.billing.statements.test_signed_statements import restart
from tests.integration.service.billing_model import Call
from tests.integration.service.test_own_records import BETA, DAYS, GAMMA, OwnAccount, at, billed, deck
from tests.integration.service.whole_way_kit import RefusedError, Service, speed_up, until, until_equal
from tests.kits.unpacking import install_release
from tests.kits.waiting import WAIT_S

ERASED = "442079460999"
CHECKS = "/v1/chains/gamma-own/invoice-checks"
JOURNAL_DAYS = f"{DAYS[0]}..{DAYS[0] + timedelta(30)}"
IN_RELEASE_1_2_0 = """
import datetime, json, pathlib, sys, pytest
sys.path.append("scripts")
from tests.integration.service import test_own_records as kit
from ledgerd.carrier_service import own_partners
for name, value in kit.INTERVALS.items():
    pytest.MonkeyPatch().setattr(name, value)
own_partners.PARAMETERS = kit.msgspec.structs.replace(kit.PARAMETERS, heartbeat_slots=20, epoch_slots=30)
alpha, given = kit.Service(pathlib.Path(sys.argv[1]), "alpha"), json.load(sys.stdin)
kit.DAYS[:] = map(datetime.date.fromisoformat, given["dates"])
beta, gamma = kit.OwnAccount(alpha, "beta"), kit.OwnAccount(alpha, "gamma")
# One call is damaged after it was routed, and becomes a dead letter of its chain.
from ledgerd.agent.agent import Agent
add = Agent.add_documents
Agent.add_documents = lambda agent, documents, *_: add(
    agent, [(kind, data.replace(b'"200"', b'"2x0"') if b"call-7" in data else data) for kind, data in documents]
)
alpha.start()
for partner in given["partners"]:
    alpha.request("POST", "/v1/partners", partner)
alpha.send(given["cdrs"])
kit.until_equal(lambda: [beta.total(), gamma.total()], given["totals"])
beta.close(0, 0)
kit.until(lambda: alpha.request("GET", "/v1/payments")["periods"])
for path, body in given["posts"]:
    alpha.request("POST", path, body)
kit.until(lambda: "dead_letters" in alpha.outcomes())
answers = [alpha.request("GET", path) for path in given["reads"]]
(alpha.inbox.parent / "answers.json").write_text(json.dumps(answers))
alpha.command("payments", "journal", given["days"], alpha.inbox.parent / "journal.csv")
# The last call stays in the outbox of its chain.
from ledgerd.agent.delivery.delivery import Delivery
Delivery._take_unsent = lambda _: []
alpha.send(given["last"])
kit.until(lambda: "waiting" in alpha.outcomes())
alpha.stop()
"""
KILLED = """
import os, pathlib, signal, sys, threading, pytest
sys.path.append("scripts")
from ledgerd.carrier.installation.directory import Carrier
from tests.integration.carrier.upgrades.from_1_2 import test_account_move as test
test.speed_up(pytest.MonkeyPatch())
sync = os.fsync
def sync_or_die(descriptor):
    if test.is_within(sys.argv[2]):
        os.kill(os.getpid(), signal.SIGKILL)
    sync(descriptor)
os.fsync, alpha = sync_or_die, test.Service.__new__(test.Service)
alpha.carrier = Carrier.open(pathlib.Path(sys.argv[1]))
alpha.start()
threading.Event().wait(test.WAIT_S)
"""


def is_within(*functions):
    return any(frame.f_code.co_name in functions for frame, _ in traceback.walk_stack(sys._getframe()))


def cdr(alpha, day, seconds, called=kit.LONDON, *, sender="beta", **fields):
    call = Call(f"call-{seconds}", sender, at(day, 12, "UTC") + seconds, seconds, called)
    return alpha.cdr(call, BETA if sender == "beta" else GAMMA, **fields)


def supplier_file():
    rows = f"{DAYS[1]} 12:00:40,+{kit.LONDON},40\n{DAYS[1]} 15:00:00,+{kit.LONDON},100\n"
    return {"partner": "gamma", "file": kit.upload("Start time,B number,Duration (s)\n" + rows)}


def correct(alpha, day, call_seconds, seconds):
    rows = rows_of(kit.get(alpha, f"/statements/beta/{DAYS[day]}/cdrs"))
    (record,) = (row["record"] for row in rows if row["call_id"] == f"call-{call_seconds}")
    body = {"kind": "correct", "reason": "lost BYE", "changes": [{"record": record, "seconds": seconds}]}
    until(
        lambda: alpha.request("POST", f"{kit.PATH}/corrections", {"partner": "beta", "period": str(DAYS[day]), **body})
    )


def change_rates(alpha, text):
    body = {"first_day": str(DAYS[0]), "prices": kit.upload(text), "mode": "replace", "is_confirmed": True}
    alpha.request("POST", "/v1/partners/beta/rates", body)


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    speed_up(monkeypatch)
    service = Service(tmp_path, "alpha")
    yield service
    service.stop()


def write_with_release(alpha, release, folder):
    """Return the payments and invoice checks that the release shows. Each second costs a cent."""
    install_release(RELEASES["1.2.0"], release)
    unpack_commit(RELEASES["1.2.0"], release, "tests", "docs")
    payment = {"partner": "beta", "period": str(DAYS[0]), "date": str(DAYS[5]), "reference": "1", "amount": "2"}
    given = {
        "partners": [
            {"partner": "beta", "trunks": [BETA], "prices": kit.upload(deck(1))},
            {"partner": "gamma", "trunks": [GAMMA], "their_prices": kit.upload(deck(1))},
        ],
        "cdrs": [
            *(cdr(alpha, *call) for call in [(0, 100), (0, 200, kit.MOBILE), (1, 10), (1, 20, ERASED), (0, 100)]),
            cdr(alpha, 1, 40, sender="alpha"),
            cdr(alpha, 1, 7),
        ],
        "totals": [-330, 40],
        "days": JOURNAL_DAYS,
        "dates": list(map(str, DAYS)),
        "posts": [
            ("/v1/payments", payment),
            ("/v1/erasure-requests", {"subject": f"+{ERASED}", "reason": "request"}),
            (CHECKS, supplier_file()),
        ],
        "reads": ["/v1/payments", CHECKS],
        "last": [cdr(alpha, 1, 3)],
    }
    command = [python_of(release), "-c", IN_RELEASE_1_2_0, folder]
    subprocess.run(command, input=json.dumps(given).encode(), cwd=release, check=True, timeout=3 * WAIT_S)
    alpha.continue_in(folder / "alpha")
    return json.loads((folder / "answers.json").read_text())


def fill_disk_at_each_step(monkeypatch, is_reported):
    """Fail the first sync of a move, then the second of the next attempt, and so on. Return the failures.

    No attempt passes its first sync until the event is set, because a successful move removes the task that reports it.
    A failure after the rename waits until the service has noticed the move, and has removed the chain by itself.
    """
    sync, failures, steps = os.fsync, [], count()
    moving, move = [], FormerChains._move

    async def note_and_move(former, runner):
        moving[:] = [runner, former._host]
        await move(former, runner)

    def sync_or_fail(descriptor):
        nonlocal steps
        if is_within("move_account", "finish_move") and next(steps) == len(failures):
            if is_reported.is_set():
                failures.append(descriptor)
            steps = count()
            if is_within("move_account") and moving[0].chain.has_moved:
                until(lambda: moving[0] not in list(moving[1].chains.values()))
                time.sleep(0.3)  # for requests to arrive meanwhile
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        sync(descriptor)

    monkeypatch.setattr(os, "fsync", sync_or_fail)
    monkeypatch.setattr(FormerChains, "_move", note_and_move)
    monkeypatch.setattr("ledgerd.carrier.service.former_chains.RETRY_DELAY_S", 0)
    monkeypatch.setattr("ledgerd.carrier.service.former_chains.STEP_INTERVAL_S", 0.05)
    return failures


def read_checks_until(alpha, is_done):
    """Return every distinct answer of the route of the invoice checks, except for requests to retry."""
    answers = set()
    while not is_done.wait(0.01):
        status, body = alpha._http.request("GET", CHECKS)
        if status != 503:
            answers.add(" ".join(check["id"] for check in body["checks"]) if status == 200 else status)
    return answers


def test_accounts_of_release_1_2_0_continue_on_the_carriers_chain(alpha, tmp_path_factory, monkeypatch):
    folder = tmp_path_factory.mktemp("earlier")
    payments, checks = write_with_release(alpha, tmp_path_factory.mktemp("release"), folder)
    # Just before and just after the rename.
    for step in "_copy_link_keys", "_mark_moved":
        command = [sys.executable, "-c", KILLED, alpha.carrier.path, step]
        assert subprocess.run(command, cwd=Path(__file__).parents[5], check=False).returncode == -signal.SIGKILL
    failures = fill_disk_at_each_step(monkeypatch, is_reported := threading.Event())
    beta, gamma = OwnAccount(alpha, "beta"), OwnAccount(alpha, "gamma")
    alpha.start()
    alpha.send([cdr(alpha, 1, 50, sender="alpha")])
    until(lambda: [task for task in alpha.request("GET", "/v1/chains")["tasks"] if task["kind"] == "upgrade"])
    with ThreadPoolExecutor(1) as beside:
        answers = beside.submit(read_checks_until, alpha, has_moved := threading.Event())
        try:
            is_reported.set()
            until_equal(lambda: [chain.name for chain in alpha.carrier.chains()], ["alpha-own"])
            until_equal(lambda: alpha.request("GET", "/v1/chains")["tasks"], [])
        finally:
            has_moved.set()
    assert answers.result() == {checks["checks"][0]["id"]}
    assert len(failures) > 10
    until_equal(lambda: [beta.total(), gamma.total()], [-333, 90])
    until_equal(alpha.outcomes, {"in_account": (7, 423), "duplicates": (1, 100), "dead_letters": (1, 7)})
    later_fields = {"is_booked": False, "other_invoices": [], "period": "", "net_total": "", "disputed_charges": ""}
    later_fields |= {"invoice_number": "", "answers": [], "entered_period": ""}
    unbooked = [check | later_fields for check in checks["checks"]]
    until_equal(lambda: alpha.request("GET", CHECKS)["checks"], unbooked)
    assert alpha.request("GET", f"{CHECKS}/{checks['checks'][0]['id']}")["outcome"]["findings"]
    (before,), (after,) = payments["periods"], alpha.request("GET", "/v1/payments")["periods"]
    assert (after["period"], after["outstanding"]) == (before["period"], "1.00")
    assert alpha.request("POST", CHECKS, supplier_file())["check"]["amount_ours"] == "0.90"
    alpha.command("payments", "journal", JOURNAL_DAYS, folder / "moved.csv")
    journal, moved = (rows_of((folder / name).read_bytes()) for name in ("journal.csv", "moved.csv"))
    assert len(journal) == 2
    assert [{name: row[name] for name in journal[0]} for row in moved] == journal
    follow_traffic_links(alpha)
    continue_account(alpha, beta, folder / "beta-0.zip")
    read_and_erase_former_chain(alpha, folder / "beta-0.zip")
    rebuild_with_damaged_calls(alpha, gamma)
    until_equal(lambda: [beta.total(), gamma.total()], [-735, 90])
    assert beta.read()["adjustments"] == []
    alpha.request("PUT", "/v1/trunks/gamma", {"trunks": []})
    alpha.command("trunks", "add", "beta", GAMMA)
    reroute = {"partner": "gamma", "period": str(DAYS[1]), "reason": "wrong trunk"}
    assert until(lambda: alpha.request("POST", f"{gamma.path}/corrections/reroute", reroute))["passed_on"] == 2
    until_equal(gamma.total, 0)
    alpha.audit()


def test_a_moved_call_keeps_its_longer_code_after_an_erasure_and_a_rebuild(alpha, tmp_path_factory):
    write_with_release(alpha, tmp_path_factory.mktemp("release"), tmp_path_factory.mktemp("earlier"))
    beta = OwnAccount(alpha, "beta")
    alpha.start()
    until_equal(lambda: [chain.name for chain in alpha.carrier.chains()], ["alpha-own"])
    until_equal(beta.total, -333)
    change_rates(alpha, deck(1) + "4477,Mobile,1.80,1/1,EUR\n")
    until_equal(beta.total, -733)
    alpha.command("erase", f"+{kit.MOBILE}", "--reason", "request")
    alpha.rebuild()
    until_equal(beta.total, -733)
    alpha.audit()


def rebuild_with_damaged_calls(alpha, gamma):
    file = alpha.carrier.own_chain.settlement / "accounts/beta/own-records/moved-calls-0"
    intact = file.read_bytes()
    file.write_bytes(intact[:-1])
    alpha.rebuild()
    until_equal(gamma.total, 90)
    with pytest.raises(RefusedError, match="missing or damaged"):
        alpha.request("POST", f"{kit.PATH}/balances", {"partner": "beta", "period": str(DAYS[2]), "step": "send"})
    alpha.stop()
    file.write_bytes(intact)
    alpha.start()


def follow_traffic_links(alpha):
    days = {"first_day": str(DAYS[0]), "last_day": str(DAYS[1])}
    path = "/v1/traffic/calls?first_day={first_day}&last_day={last_day}".format(**days)
    until_equal(lambda: len(alpha.request("GET", path)["calls"]), 7)
    matches = alpha.request("POST", "/v1/traffic/search", {"number": f"+{kit.LONDON}", **days})["calls"]
    assert sorted(call["seconds"] for call in matches) == [3, 10, 40, 50, 100]
    for call in [*alpha.request("GET", path)["calls"], *matches]:
        link = "/chains/{chain}/v1/records/{record}".format(**call["customer"] or call["supplier"])
        assert alpha.request("GET", link)["record"]["setup_ms"] == call["start_ms"]


def continue_account(alpha, beta, first):
    with closing(DeadLetterQueue(alpha.carrier.own_chain.spool)) as letters:
        (letter,) = letters
        letters.add([corrected_document_event(letter.id, json.dumps(cdr(alpha, 1, 7)).encode(), time_ms=0)])
    alpha.send([cdr(alpha, 0, 5), cdr(alpha, 1, 10)])
    until_equal(beta.total, -345)
    until_equal(alpha.outcomes, {"in_account": (9, 435), "duplicates": (2, 110)})
    correct(alpha, 0, 100, 90)
    # This code is longer than the digits that settlement had kept.
    change_rates(alpha, deck(1) + "4477,Mobile,1.80,1/1,EUR\n")
    until_equal(beta.total, -735)
    second = beta.close(1, 1)
    assert billed(second) == {seconds: seconds for seconds in (3, 5, 7, 10, 20, 90)}
    (genesis := first.with_name("genesis.json")).write_bytes(unzip(first.read_bytes())["genesis.json"])
    result = CliRunner().invoke(verify.app, f"statement {second} --genesis {genesis} --earlier {first}")
    assert result.exit_code == 0, result.output
    assert "4.35 EUR in favour of alpha" in result.output
    assert "should credit: 1" in result.output


def find_in_vaults(alpha, number):
    keys, page = [], {"has_more": True, "after": None}
    while page["has_more"]:
        search = {"number": f"+{number}", "after": page["after"]}
        page = alpha.request("POST", "/chains/beta-own/agent/v1/records/find", search)
        keys += [call["record_key"] for call in page["calls"]]
    return keys


def read_and_erase_former_chain(alpha, first):
    def find(number):
        return alpha.request("POST", "/chains/beta-own/v1/records/find", {"number": f"+{number}"})["records"]

    before, again = unzip(first.read_bytes()), first.with_name("again.zip")
    again.write_bytes(kit.download(alpha, 0))
    assert unzip(again.read_bytes())["calls.csv"] == before["calls.csv"]
    verdict = CliRunner().invoke(verify.app, f"statement {again} --genesis {first.parent}/genesis.json")
    assert (verdict.exit_code, "AMOUNT NOT PROVEN" in verdict.output) == (2, True), verdict.output
    place = rows_of(before["calls.csv"])[0]["record"]
    assert alpha.request("GET", f"/chains/beta-own/v1/records/{place}/receipt")["tx_id"] == place[:64]
    assert len(alpha.request("GET", "/chains/beta-own.former/v1/records")["records"]) == 5
    with pytest.raises(RefusedError, match="405"):
        alpha.request("POST", "/chains/beta-own.former/v1/ingest/kamailio", [cdr(alpha, 2, 1)])
    assert [len(find(number)) for number in (kit.LONDON, kit.MOBILE, ERASED)] == [5, 1, 0]
    assert [len(find_in_vaults(alpha, number)) for number in (kit.LONDON, kit.MOBILE, ERASED)] == [5, 1, 0]
    with pytest.MonkeyPatch.context() as patch:
        for module in ("node.api.records.agent_vault_search", "carrier.app.access.moving_accounts"):
            patch.setattr(f"ledgerd.{module}.RESPONSE_CALLS_MAX", 2)
        assert len(set(paged := find_in_vaults(alpha, kit.LONDON))) == len(paged) == 5
    alpha.command("erase", f"+{kit.MOBILE}", "--reason", "request")
    assert find(kit.MOBILE) == []


def erase_without_keeping_digits(alpha):
    """Erase as release 1.3 did. Retention leaves the same."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("ledgerd.carrier.billing.journal.own_journal.OwnJournal.name_new_files", lambda _: None)
        alpha.command("erase", f"+{ERASED}", "--reason", "request")
    (kept,) = alpha.carrier.own_chain.settlement.rglob("erased-calls-*")
    kept.unlink()


def test_erased_calls_keep_their_billed_prices_after_a_rebuild(alpha):
    beta = OwnAccount(alpha, "beta")
    alpha.start()
    alpha.request("POST", "/v1/partners", {"partner": "beta", "trunks": [BETA], "prices": kit.upload(deck(1))})
    alpha.send([cdr(alpha, 0, 100), cdr(alpha, 0, 1000, ERASED), cdr(alpha, 1, 10, ERASED), cdr(alpha, 2, 1)])
    until_equal(beta.total, -1111)
    beta.close(0, 0)
    change_rates(alpha, deck(2))
    until_equal(beta.total, -2222)
    beta.close(1, 1)
    erase_without_keeping_digits(alpha)
    alpha.rebuild()
    until_equal(beta.total, -2222)
    correct(alpha, 0, 100, 50)
    until_equal(beta.total, -2122)
    change_rates(alpha, deck(3))
    until_equal(beta.total, -2020 - 3 * 51)
    assert billed(beta.close(2, 2)) == {1: 3, 50: 150}
    assert "unpriced" not in alpha.outcomes()


def test_a_corrected_call_keeps_its_billed_rate_after_an_erasure_and_a_rebuild(alpha):
    beta = OwnAccount(alpha, "beta")
    alpha.start()
    alpha.request("POST", "/v1/partners", {"partner": "beta", "trunks": [BETA], "prices": kit.upload(deck(1))})
    alpha.send([cdr(alpha, 0, 1000, ERASED), cdr(alpha, 1, 10, ERASED)])
    until_equal(beta.total, -1010)
    beta.close(0, 0)
    change_rates(alpha, deck(2))
    until_equal(beta.total, -2020)
    beta.close(1, 1)
    correct(alpha, 0, 1000, 300)
    correct(alpha, 1, 10, 4)
    erase_without_keeping_digits(alpha)
    alpha.rebuild()
    until_equal(beta.total, -608)
    assert billed(beta.close(2, 2)) == {300: 600, 4: 8}


def is_dropped(alpha, day=0):
    body = {"kind": "withdraw", "reason": "test", "changes": [{"record": "0" * 32}]}
    with pytest.raises(RefusedError) as refusal:
        alpha.request("POST", f"{kit.PATH}/corrections", {"partner": "beta", "period": str(DAYS[day]), **body})
    return "were dropped" in str(refusal.value)


def test_dropped_days_keep_their_amounts_and_return_when_they_change(alpha, monkeypatch):
    for name in (
        "billing.sums.call_sums.QUIET_MS",
        "billing.statements.day_closing.INTERVAL_MS",
        "billing.statements.day_dropping.INTERVAL_MS",
    ):
        monkeypatch.setattr(f"ledgerd.carrier.{name}", 0)
    beta = OwnAccount(alpha, "beta")

    alpha.start()
    alpha.request("POST", "/v1/partners", {"partner": "beta", "trunks": [BETA], "prices": kit.upload(deck(1))})
    alpha.send([cdr(alpha, 0, 1000), cdr(alpha, 1, 100), cdr(alpha, 2, 10)])
    until_equal(beta.total, -1110)
    first = unzip(beta.close(0, 0).read_bytes())
    restart(alpha, keep_days=1)
    until(lambda: is_dropped(alpha))
    restart(alpha)
    until_equal(beta.total, -1110)
    until_equal(alpha.outcomes, {"in_account": (3, 1110)})
    assert unzip(kit.download(alpha, 0)) == first
    alpha.send([cdr(alpha, 0, 1), cdr(alpha, 0, 1000)])
    until_equal(beta.total, -1111)
    assert billed(beta.close(1, 1)) == {100: 100, 1: 1}
    until(lambda: is_dropped(alpha))
    change_rates(alpha, deck(2))
    until_equal(beta.total, -2222)
    beta.close(2, 2)
    until(lambda: is_dropped(alpha))
    restart(alpha, keep_days=0)
    until_equal(beta.total, -2222)
    correct(alpha, 0, 1000, 500)
    until_equal(beta.total, -1222)


def test_days_are_dropped_at_the_start_although_summing_them_takes_several_steps(alpha, monkeypatch):
    beta = OwnAccount(alpha, "beta")
    alpha.start()
    alpha.request("POST", "/v1/partners", {"partner": "beta", "trunks": [BETA], "prices": kit.upload(deck(1))})
    alpha.send([cdr(alpha, 0, 1000), cdr(alpha, 1, 100)])
    until_equal(beta.total, -1100)
    beta.close(0, 1)
    for name in "billing.sums.call_sums.QUIET_MS", "billing.statements.day_closing.STEP_CALLS":
        monkeypatch.setattr(f"ledgerd.carrier.{name}", 0)
    restart(alpha, keep_days=1)
    until(lambda: is_dropped(alpha, 1))
    until_equal(beta.total, -1100)
    check = alpha.request(
        "POST", "/v1/chains/beta-own/invoice-checks", {"partner": "beta", "file": kit.upload(deck(1))}
    )
    assert f"Billed calls until {DAYS[1]} were dropped" in check["outcome"]["refusal"]
