"""Rate changes for a partner that does not run ledgerd, from the command to the amount in the real service."""

import json
import shutil
import subprocess
from decimal import Decimal

import pytest
from harness.earlier_releases import RELEASES, python_of
from typer.testing import CliRunner

from ledger.errors import StoreFull
from ledgerd.cli import ledgerctl
from ledgerd.doctor.file_findings import examine_files
from tests.integration.service.billing_model import Call
from tests.integration.service.test_own_records import (  # noqa: F401 - an automatic fixture
    BETA,
    DAYS,
    GAMMA,
    OwnAccount,
    _fast_chains,
    at,
    billed,
    upload,
)
from tests.integration.service.whole_way_kit import RefusedError, Service, until, until_equal
from tests.kits.unpacking import install_release, unpack_commit
from tests.kits.waiting import WAIT_S

FIXED, MOBILE = "442079460100", "447700900123"


@pytest.fixture
def alpha(tmp_path):
    service = Service(tmp_path, "alpha")
    yield service
    service.stop()


def write_deck(alpha, *rows, currency="EUR"):
    """rows: each a prefix, its cents per second, and perhaps the index of its day."""
    lines = [f"{code},UK,{0.6 * cents:.2f},1/1,{currency},{DAYS[day[0]] if day else ''}" for code, cents, *day in rows]
    path = alpha.inbox.parent / "deck.csv"
    path.write_text("\n".join(["prefix,destination,rate,increment,currency,effective date", *lines]))
    return path


def change(alpha, day, rows, *options):
    return alpha.command(
        "rates", "change", "beta", "--from", DAYS[day], "--their-prices", write_deck(alpha, *rows), *options
    )


def cdr(alpha, day, seconds, called, address=BETA, sender="alpha"):
    return alpha.cdr(Call(f"call-{seconds}", sender, at(day, 12, "UTC"), seconds, called), address)


def back_up_and_restore(alpha):
    backup = str(alpha.inbox.parent / "backup")
    assert CliRunner().invoke(ledgerctl.app, ["backup", str(alpha.carrier.path), backup]).exit_code == 0
    alpha.stop()
    shutil.rmtree(alpha.carrier.path)
    assert CliRunner().invoke(ledgerctl.app, ["restore", backup]).exit_code == 0
    alpha.command("books", "confirm", "--yes")
    alpha.start()


def test_amendments_later_increases_corrections_and_undos_reach_the_account(alpha):
    beta = OwnAccount(alpha, "beta")
    alpha.command("partner", "add", "beta", "--trunk", BETA, "--their-prices", write_deck(alpha, (44, 1), (447, 2)))
    (schedule,) = alpha.carrier.path.rglob("rates.sqlite")
    older = schedule.read_bytes()
    alpha.start()
    # Each digit of the total is the rate of one call.
    alpha.send([cdr(alpha, *call) for call in [(0, 1000, FIXED), (2, 100, FIXED), (3, 10, MOBILE), (5, 1, MOBILE)]])
    until_equal(beta.total, 1122)
    beta.close(0, 0)
    with pytest.raises(RefusedError, match="looks like an amendment"):
        alpha.request("POST", "/v1/partners/beta/rates", {"first_day": str(DAYS[1]), "their_prices": upload(3)})
    change(alpha, 1, [(44, 3)], "--amend")
    until_equal(beta.total, 1322)
    change(alpha, 3, [(44, 3), (447, 4, 5)])
    until_equal(beta.total, 1324)
    assert f"from {DAYS[1]} on stay in place" in change(alpha, 0, [(44, 2), (447, 3)])
    until_equal(beta.total, 2334)
    alpha.command("rates", "undo", "beta", 2)
    until_equal(beta.total, 2234)
    for number, refusal in ((2, "already been undone"), (9, "no such upload")):
        with pytest.raises(RefusedError, match=refusal):
            alpha.request("POST", f"/v1/partners/beta/rates/{number}/undo", {})
    uploads = alpha.request("GET", "/v1/partners/beta/rates")["uploads"]
    assert [each["number"] for each in uploads if not each["undone_ms"]] == [4, 3, 1]
    assert "undone" in alpha.command("rates", "list", "beta")

    def fill_disk(*_):
        raise StoreFull("the disk is full")

    # An upload that is interrupted after it was stored counts from the next start.
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("ledgerd.carrier.billing.journal.own_journal.replace_private_file", fill_disk)
        with pytest.raises(AssertionError, match="disk is full"):
            change(alpha, 5, [(MOBILE, 5)], "--amend")
    back_up_and_restore(alpha)
    until_equal(beta.total, 2235)
    alpha.stop()
    assert list(examine_files(alpha.carrier)) == []
    for damaged in (older, schedule.read_bytes()[: len(older) // 2], b"", None):
        schedule.unlink() if damaged is None else schedule.write_bytes(damaged)
        assert any(str(schedule) == finding.about for finding in examine_files(alpha.carrier))


def test_each_product_has_its_own_rates_and_each_direction_its_own_currency(alpha):
    def review():
        statement = alpha.request("GET", f"/chains/beta-own/v1/settlement/statements/beta/{DAYS[1]}")
        amounts = {each["currency"]: Decimal(each["amount"]) * 100 for each in statement["payments"]}
        return amounts, bool(statement["obstacles"])

    alpha.command("partner", "add", "beta", "--their-prices", write_deck(alpha, (44, 1)))
    alpha.command("trunks", "add", "beta", "standard", "--address", BETA)
    alpha.command("trunks", "add", "beta", "premium", "--address", GAMMA, "--product", "premium")
    alpha.start()
    alpha.send([cdr(alpha, 1, 1, FIXED), cdr(alpha, 1, 10, FIXED, GAMMA)])
    until_equal(review, ({"EUR": 1}, True))
    change(alpha, 0, [(44, 2)], "--product", "premium")
    until_equal(review, ({"EUR": 21}, False))
    alpha.send([cdr(alpha, 1, 100, MOBILE, sender="beta")])
    in_dollars = write_deck(alpha, (44, 3), currency="USD")
    with pytest.raises(AssertionError, match="currency"):
        alpha.command("rates", "change", "beta", "--from", DAYS[0], "--their-prices", in_dollars)
    alpha.command("rates", "change", "beta", "--from", DAYS[0], "--prices", in_dollars)
    until_equal(review, ({"EUR": 21, "USD": 300}, False))
    alpha.command("erase", f"+{FIXED}", "--reason", "request")
    change(alpha, 0, [(44, 3)], "--product", "premium")
    until_equal(review, ({"EUR": 31, "USD": 300}, False))
    path = "/chains/beta-own/v1/settlement/agreements"
    offer = alpha.request("GET", f"{path}/beta/{alpha.request('GET', path)['partners'][0]['agreement']['id']}")
    shown = [(each["product"], each["currency"], each["rates"][0]["price"]["rate"]) for each in offer["decks"]]
    assert shown == [("", "USD", "1.8000"), ("", "EUR", "0.6000"), ("premium", "EUR", "1.8000")]


IN_RELEASE_1_2_0 = """
import json, pathlib, sys, pytest
from tests.integration.service import test_own_records as kit
from ledgerd.carrier_service import own_partners
for name, value in kit.INTERVALS.items():
    pytest.MonkeyPatch().setattr(name, value)
own_partners.PARAMETERS = kit.msgspec.structs.replace(kit.PARAMETERS, heartbeat_slots=20, epoch_slots=30)
alpha = kit.Service(pathlib.Path(sys.argv[1]), "alpha")
decks, cdrs, total, period = json.load(sys.stdin)
beta, file = kit.OwnAccount(alpha, "beta"), alpha.inbox.parent / "deck.csv"
alpha.start()
for number, (day, text) in enumerate(decks):
    file.write_text(text)
    words = ["rates", "beta"] if number else ["add", "beta", "--trunk", kit.BETA, "--prices", file]
    alpha.command("partner", *words, "--from", day, "--their-prices", file)
    kit.until(beta.read)
alpha.send(cdrs)
kit.until_equal(beta.total, total)
kit.until(lambda: alpha.request("POST", f"{beta.path}/balances", {"partner": "beta", "period": period, "step": "send"}))
alpha.stop()
"""


def test_an_account_of_release_1_2_0_keeps_its_amounts(alpha, tmp_path_factory):
    release, folder = tmp_path_factory.mktemp("release"), tmp_path_factory.mktemp("earlier")
    install_release(RELEASES["1.2.0"], release)
    unpack_commit(RELEASES["1.2.0"], release, "tests")
    # That release drops the second deck, and prices 447 as 44 until its increase.
    decks = [(0, [(44, 1), (447, 2)]), (4, [(44, 9)]), (2, [(44, 3), (447, 4, 5)])]
    texts = [(str(DAYS[day]), write_deck(alpha, *rows).read_text()) for day, rows in decks]
    cdrs = [cdr(alpha, *call) for call in [(1, 1000, MOBILE), (3, 100, MOBILE), (4, 10, FIXED), (5, 1, MOBILE)]]
    code = f"import sys; sys.path.append('scripts'){IN_RELEASE_1_2_0}"
    history = json.dumps([texts, cdrs, 2334, f"{DAYS[0]}..{DAYS[3]}"]).encode()
    subprocess.run([python_of(release), "-c", code, folder], input=history, cwd=release, check=True, timeout=3 * WAIT_S)
    alpha.continue_in(folder / "alpha")
    # As left by a migration that was killed.
    (alpha.carrier.chain("beta-own").settlement / "own-records/rates.sqlite").write_bytes(b"SQLite")
    beta = OwnAccount(alpha, "beta")
    alpha.start()
    until_equal(beta.total, 2334)
    until(alpha.carrier.former_chains)
    alpha.rebuild()
    until_equal(beta.total, 2334)
    assert beta.read()["adjustments"] == []
    uploads = alpha.request("GET", "/v1/partners/beta/rates")["uploads"]
    assert [each["start"] for each in uploads] == [str(DAYS[day]) for day in (2, 0, 0)]
    # The correction that the upgrade notes describe.
    alpha.command("rates", "undo", "beta", uploads[0]["number"])
    change(alpha, *decks[2])
    until_equal(beta.total, 2234)
    assert billed(beta.close(4, 5)) == {10: 30, 1: 4}
