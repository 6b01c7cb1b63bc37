"""Directories and backups of earlier releases open with the same books, whatever happens during the first start.

``LEDGERD_UPGRADES=all`` adds further kills and sizes of the disk, also for release 1.2.0.
"""

import os
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pytest

from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.carrier.billing.books.books_file import BooksFile
from ledgerd.carrier.billing.journal.own_accounts import OwnAccounts
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.directory_format import FORMAT_VERSION, read_format
from ledgerd.carrier.upgrades.from_1_3.json_books import read_any_books
from tests.integration.carrier.upgrades import killed_steps
from tests.integration.carrier.upgrades.upgrade_kit import (
    BETA,
    CALLS,
    EARLIER,
    ERASED,
    EVE,
    EVE_CALLS,
    PAID,
    UpgradedCarrier,
)
from tests.integration.fault_kit import fill, small_disk
from tests.integration.legs.kit import REAL_DAY, amounts_of
from tests.integration.service.whole_way_kit import RefusedError
from tests.kits.schema_kit import check_schemas

DAYS = f"first_day={EVE}&last_day={REAL_DAY}"
SETTINGS = "/v1/partners/beta/settings"
"""Waits for as long as an account of release 1.2.0 cannot move."""
ROUTES = {
    "/v1/money": ("totals", "days"),
    "/v1/payments": ("periods",),
    "/v1/reconciliation": ("days",),
    SETTINGS: (),
    "/v1/chains/gamma-own/invoice-checks": ("checks",),
    f"{BETA}/statements/beta/{REAL_DAY}": ("payments",),
    f"{BETA}/statements/beta/{EVE}": ("payments", "state"),
}
"""The fields of each that an upgrade must not change."""
KILLS = {
    "1.8.0": ("agent/vault/vault.sqlite*", "chains/alpha-own/data/vault/vault.sqlite*"),
    "1.7.0": ("agent/vault/vault.sqlite*", "chains/alpha-own/data/vault/vault.sqlite*"),
    "1.6.0": ("agent/vault/vault.sqlite*", "chains/alpha-own/data/vault/vault.sqlite*"),
    "1.5.0": ("agent/vault/vault.sqlite*", "chains/alpha-own/data/vault/vault.sqlite*"),
    "1.4.0": ("agent/vault/vault.sqlite*", "chains/alpha-own/data/vault/vault.sqlite*"),
    "68334170": (
        "agent/vault/vault.sqlite*",
        "chains/alpha-own/data/vault/vault.sqlite*",
        # Each step of the conversion is a commit.
        *["chains/alpha-own/settlement/calls.duckdb*"] * 2,
    ),
    "1.2.0": (
        "chains/beta-own/data/vault/vault.sqlite*",
        "chains/*/settlement/own-records/rates.sqlite",
        "chains/alpha-own/data",
        "chains/.moving/own-records",
        "chains/alpha-own/settlement/accounts/*",
    ),
}
"""By release, the files at whose next change each start is killed."""
IS_WIDER = bool(os.environ.get("LEDGERD_UPGRADES"))
FREE_KIB = range(0, 3_072, 128) if IS_WIDER else (256, 1_024, 1_536)
SIGNING_WAIT_S = 130


@pytest.fixture(scope="module", params=list(KILLS))
def earlier(request, tmp_path_factory):
    carrier = UpgradedCarrier(tmp_path_factory.mktemp("upgrade"), "alpha", None)
    carrier.work_with_release(request.param)
    return carrier


@pytest.fixture
def alpha(earlier):
    earlier.reset()
    return earlier


def read_answer(alpha, path):
    """Return what a route answers; None if it asks to retry, reports a full disk, or is marked as incomplete."""
    try:
        body = alpha.request("GET", path)
    except RefusedError as refusal:
        return None if str(refusal).startswith("503") or "disk is full" in str(refusal) else str(refusal)
    is_waiting = any(item["kind"] == "waiting" for item in body.get("items", ()))
    is_unread = any(obstacle["code"] == "unread" for obstacle in body.get("obstacles", ()))
    if is_waiting or is_unread or any(map(body.get, ("problems", "updating", "missing_chains"))):
        return None
    return [body[field] for field in ROUTES[path]]


def read_answers(alpha, pauses_s, paths=ROUTES):
    """Ask all routes at once after each pause; return their answers by route."""

    def keep_asking(path):
        return [time.sleep(pause_s) or read_answer(alpha, path) for pause_s in pauses_s]

    with ThreadPoolExecutor(len(paths)) as threads:
        return dict(zip(paths, threads.map(keep_asking, paths), strict=True))


def check_answers(alpha, *rounds):
    """Compare earlier answers with those of the upgraded service."""
    for path in ROUTES:
        assert (true_answer := read_answer(alpha, path)) is not None
        assert isinstance(true_answer, list), true_answer
        for answer in (answer for answers in rounds for answer in answers.get(path, ())):
            assert answer in (None, true_answer), path


def test_routes_wait_or_give_their_true_answers_during_the_first_start(alpha):
    with alpha.on_virtual_time():
        alpha.start()
        answers = read_answers(alpha, [0, 0.02, 0.05, *[0.3] * 14])
        alpha.wait_until_upgraded()
        check_answers(alpha, answers)
    assert check_schemas(alpha.carrier.path, alpha.release) >= {
        "vault",
        "calls-own",
        "rates",
        "catalogue",
        "traffic-sums",
    }


def test_the_directory_is_backed_up_and_verified_before_the_upgrade(alpha, tmp_path):
    output = alpha.run("backup", tmp_path / "backup")
    assert output.endswith(", verified\n"), output


def test_a_backup_is_restored(alpha):
    shutil.rmtree(alpha.carrier.path)
    assert "installation as of" in alpha.run("restore", alpha.folder / "earlier.backup")
    with alpha.on_virtual_time():
        alpha.start()
        alpha.advance(SIGNING_WAIT_S)
        alpha.wait_until_upgraded()
        alpha.command("books", "confirm", "--yes")
        alpha.check_books()
        (beta, _) = alpha.audit().balances
        assert Decimal(beta.balance) == amounts_of([*EVE_CALLS, *CALLS])["beta"] - PAID
    assert check_schemas(alpha.carrier.path, alpha.release) >= {"vault", "calls-own", "rates", "catalogue"}


def test_an_export_that_overlaps_the_earlier_calls_adds_only_the_others(alpha):
    with alpha.on_virtual_time():
        alpha.start()
        alpha.wait_until_upgraded()
        alpha.deliver([call for call in CALLS if call != ERASED], "import")
        assert alpha.close_day() == amounts_of(CALLS)


def test_a_call_that_the_earlier_release_erased_keeps_its_price_in_a_rebuilt_database(alpha):
    with alpha.on_virtual_time():
        alpha.start()
        alpha.wait_until_upgraded()
        alpha.rebuild_database()
        assert alpha.close_day() == amounts_of(EARLIER)
        alpha.audit()


def check_after_restart(alpha):
    with alpha.on_virtual_time():
        alpha.start()
        alpha.wait_until_upgraded()
        alpha.check_books()


def skip_if_covered(alpha):
    if alpha.release == "1.2.0" and not IS_WIDER:
        pytest.skip("test_account_move.py interrupts the move, and LEDGERD_UPGRADES is not set")


def test_the_first_starts_are_killed(alpha):
    skip_if_covered(alpha)
    for pattern in KILLS[alpha.release][0 if IS_WIDER else -2 :]:
        alpha.kill_at_change_of(pattern)
    check_after_restart(alpha)


def describe_accounts(home):
    """Return the number of steps and the uploads of each account."""
    return {
        partner: (account.revision, [(each.tariff, each.time_ms) for each in account.schedule.read().uploads])
        for chain in Carrier.open(home).chains()
        for partner, account in OwnAccounts(chain.settlement, read_secret(chain.member_secret), "alpha").read().items()
    }


def test_the_steps_are_killed_at_each_sync(alpha, tmp_path):
    books = read_any_books(alpha.carrier.path)
    subprocess.run([sys.executable, "-m", killed_steps.__name__, alpha.carrier.path, tmp_path / "copies"], check=True)
    *killed, whole = sorted((tmp_path / "copies").iterdir())
    accounts = describe_accounts(whole)
    assert (bool(killed), bool(books.log), accounts.keys()) == (True, True, {"beta", "gamma"})
    for home in (*killed, whole):
        assert (read_format(home), BooksFile(home).read(), describe_accounts(home)) == (FORMAT_VERSION, books, accounts)


@pytest.mark.skipif(not IS_WIDER, reason="LEDGERD_UPGRADES is not set")
@pytest.mark.timeout(1_200)
def test_each_kill_is_survived_alone(alpha):
    for pattern in dict.fromkeys(KILLS[alpha.release]):
        alpha.reset()
        alpha.kill_at_change_of(pattern)
        check_after_restart(alpha)


def test_the_disk_is_full_during_the_first_starts(alpha):
    skip_if_covered(alpha)
    home, rounds = alpha.carrier.path, []
    with small_disk(home, mib=100):
        shutil.copytree(alpha.folder / "earlier", home, dirs_exist_ok=True)
        for free_kib in FREE_KIB:
            ballast = fill(home)
            os.truncate(ballast, ballast.stat().st_size - 1_024 * free_kib)
            with alpha.in_own_process() as process:
                if process.stdout.readline():
                    rounds.append(read_answers(alpha, [0.5, 1], ROUTES.keys() - {SETTINGS}))
        assert rounds
        assert "not enough disk space" in alpha.log.read_text()
        ballast.unlink()
        with alpha.on_virtual_time():
            alpha.start()
            alpha.wait_until_upgraded()
            check_answers(alpha, *rounds)
            alpha.check_books()
