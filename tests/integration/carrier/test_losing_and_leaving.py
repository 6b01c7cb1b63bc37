"""Every call is billed exactly once, although a carrier loses its machine and later its partner."""

import json
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack

import msgspec
import pytest

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.rating.periods import format_day
from tests.integration.carrier.settling_kit import (
    PROGRAMS,
    TODAY,
    TRUNKS,
    Call,
    Party,
    agree_on_balance,
    agree_on_rates,
    cents_from_alpha,
    owed_by_alpha,
)
from tests.integration.privacy.kit import forms, with_zstd_frames
from tests.kits.carrier_kit import FAST, make_carrier, make_chain
from tests.kits.waiting import WAIT_S

FIRST, SECOND, THIRD = range(TODAY - 4, TODAY - 1)


@pytest.fixture
def parties(tmp_path):
    """Alpha and beta with an agreement. An epoch lasts for hours, so no test can wait for its end."""
    carriers = [make_carrier(tmp_path, name, settlement={"wait": 1}) for name in ("alpha", "beta")]
    parameters = msgspec.structs.replace(FAST, epoch_slots=100_000, heartbeat_slots=20)
    make_chain(*carriers, parameters=parameters, partners=TRUNKS)
    with ExitStack() as stack:
        alpha, beta = (Party(carrier, stack) for carrier in carriers)
        for party in (alpha, beta):
            party.start()
        beta.wait_until_running("alpha")
        alpha.wait_until_running("beta")
        beta.run("ledgerctl", "agreement", "mailbox")
        agree_on_rates(alpha, beta, FIRST)
        yield alpha, beta


def test_a_destroyed_machine_is_restored_and_reaches_the_same_balance(parties):
    alpha, beta = parties
    settled, before = [Call(FIRST, 101), Call(FIRST, 12, "beta")], [Call(SECOND, 203), Call(SECOND, 24, "beta")]
    after, meanwhile = [Call(SECOND, 405), Call(THIRD, 46, "beta")], [Call(THIRD, 807)]
    for party in parties:
        party.send(settled + before)
    alpha.wait_for_calls("beta", (FIRST, THIRD), 4, 4)
    agreed = agree_on_balance(alpha, beta, [FIRST])
    assert "(1 chain, 1 agent, 1 settlement database)" in alpha.run("ledgerctl", "backup", "alpha.backup")
    for party in parties:
        party.send(after)
    beta.wait_for_calls("alpha", (SECOND, THIRD), 4, 4)

    alpha.stop(kill=True)
    shutil.rmtree(alpha.carrier.path)
    beta.send(meanwhile)
    alpha.run("ledgerctl", "restore", "alpha.backup")
    alpha.start()

    # Beta's new call is final, so alpha votes again. It has read its own lost records, which have no price.
    alpha.wait_for_calls("beta", (SECOND, THIRD), 2, 5)
    assert json.loads(alpha.run("ledgerctl", "statement", "show", "beta", format_day(FIRST), "--json")) == agreed
    alpha.send(before + after + meanwhile)
    alpha.wait_for_calls("beta", (SECOND, THIRD), 5, 5)
    alpha.run("ledgerctl", "books", "confirm", "--yes")
    balance = agree_on_balance(alpha, beta, [SECOND, THIRD])
    assert cents_from_alpha(balance["payments"]) == owed_by_alpha(before + after + meanwhile)
    assert beta.service.get("/chains/alpha/v1/evidence")["evidence"] == []


@pytest.mark.timeout(600)  # Two chains and some thirty commands, each of which waits for finality.
def test_both_sides_close_alone_and_bill_every_call_once_across_two_chains(parties, tmp_path):
    alpha, beta = parties
    # Beta charges for this call, so its clock decides that the call belongs to the first day.
    at_midnight = Call(FIRST, 3, at_ms=DAY_MS - 1_000)
    settled, final = [Call(FIRST, 100), Call(FIRST, 20, "beta")], [Call(SECOND, 200), Call(SECOND, 40, "beta")]
    alpha_only, beta_only, withdrawn = Call(SECOND, 400), Call(SECOND, 80, "beta"), Call(SECOND, 7)
    late, waiting, held = Call(FIRST, 800), Call(THIRD, 1600), Call(THIRD, 3200)
    alpha.send([*settled, at_midnight._replace(at_ms=DAY_MS + 1_000), *final, alpha_only, withdrawn])
    beta.send([*settled, at_midnight, *final, beta_only])
    alpha.wait_for_calls("beta", (FIRST, THIRD), 7, 6)
    (tmp_path / "wrong.csv").write_text("call_id\ncall-7\n")
    alpha.run("ledgerctl", "correction", "withdraw", "beta", format_day(SECOND), "wrong.csv", "--reason", "A test")
    first_balance = agree_on_balance(alpha, beta, [FIRST])

    beta.stop()
    alpha.send([beta_only, late, waiting])
    alpha.service.until(lambda: alpha.service.chain("beta")["backlog"] == 3)
    assert "not connected: beta" in alpha.run("ledgerctl", "propose", "remove", "beta", "--timeout", 1, status=1)
    assert "--yes is required" in alpha.run("ledgerctl", "close", "beta.closing", status=1)
    closed = alpha.run("ledgerctl", "close", "beta.closing", "--chain", "beta", "--yes")
    check_archive(alpha, first_balance, waiting_calls=[beta_only, late, waiting])

    beta.start()
    beta.send([alpha_only, late, waiting])
    beta.service.until(lambda: beta.service.chain("alpha").get("backlog") == 3)
    beta.service.until(lambda: beta.service.chain("alpha")["partner_absence"] == "closed")
    beta.run("ledgerctl", "close", "alpha.closing", "--yes")
    for party in parties:
        party.send([held])

    found_successor(alpha, beta, re.search(r"--record-window-days (\d+)", closed)[1])
    assert f"--from {format_day(FIRST)}" in closed
    agree_on_rates(alpha, beta, FIRST)
    carried = alpha.run("ledgerctl", "carry-over")
    assert "6 records (2 were not final)" in carried
    (note,) = re.findall(r"alpha pays beta 8.00 EUR. beta can accept it with: ledgerctl (.*)", carried)
    assert note in beta.run("ledgerctl", "carry-over")
    beta.run("ledgerctl", *note.split())
    assert "is accepted" in alpha.run("ledgerctl", "carry-over")

    beta.wait_for_calls("alpha-2", (FIRST, THIRD), 6, 6)
    second_balance = agree_on_balance(beta, alpha, [FIRST, THIRD])
    every_call = [*settled, at_midnight, *final, alpha_only, beta_only, late, waiting, held]
    assert cents_from_alpha(first_balance["payments"] + second_balance["payments"]) == owed_by_alpha(every_call)
    # What the closed chain has billed is still to be paid.
    periods = beta.service.get("/v1/payments")["periods"]
    assert [period["direction"] for period in periods] == ["receivable"] * 2
    assert sum(int(period["outstanding"].replace(".", "")) for period in periods) == owed_by_alpha(every_call)

    # Of a day that the closed chain has billed, a repeated CDR is a duplicate, and a new one cannot be billed.
    alpha.send([settled[0], Call(FIRST, 7)])
    alpha.wait_for_calls("beta-2", (FIRST, FIRST), 1, 0)
    said = alpha.run("ledgerctl", "statement", "send", "beta", format_day(TODAY - 1), status=1)
    assert "already billed on the closed chain" in said
    assert "(2 chains, " in alpha.run("ledgerctl", "backup", "alpha.backup")


def check_archive(alpha, balance, waiting_calls):
    genesis = Carrier.open(alpha.carrier.path).chain("beta").genesis_file
    said = alpha.run("ledger-verify", "archive", "beta.closing", "--genesis", genesis, "--json", "report.json")
    assert "OK: chain closed by alpha" in said
    contents = with_zstd_frames((alpha.carrier.path.parent / "beta.closing").read_bytes())
    assert [form for form in forms(b"33142680") if form in contents] == []
    report = json.loads((alpha.carrier.path.parent / "report.json").read_text())
    assert [(one["digest"], one["payments"]) for one in report["agreed"]] == [(balance["digest"], balance["payments"])]
    seconds = sum(call.seconds for call in waiting_calls)
    assert report["not_final"] == {"records": 3, "seconds": seconds, "other_transactions": {"propose": 1}}


def found_successor(alpha, beta, window_days):
    command = [sys.executable, "-um", PROGRAMS["ledgerctl"], "invite", "beta", "--record-window-days", window_days]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, env=alpha.environment, text=True, **pipes) as inviting:
        try:
            inviting.stdin.write("y\n")
            inviting.stdin.flush()
            code = next(line.split()[-1] for line in inviting.stdout if "ledgerctl join" in line)
            beta.run("ledgerctl", "join", code, stdin="y\n")
            assert inviting.wait(WAIT_S) == 0
        finally:
            inviting.kill()
