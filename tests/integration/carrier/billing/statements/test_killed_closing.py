"""A real service is killed several times while it closes periods. The result equals that of an undisturbed closing."""

import shutil
import signal
import time
from datetime import timedelta
from decimal import Decimal

from typer.testing import CliRunner

from ledgerd.carrier.installation.directory import Carrier as Directory
from ledgerd.cli import ledgerctl
from ledgerd.cli.verify import verify
from tests.integration.legs.kit import ADDRESSES, REAL_DAY, PresentCarrier, amounts_of, make_calls
from tests.integration.service.whole_way_kit import until, until_equal
from tests.kits.service_kit import serving
from tests.kits.waiting import WAIT_S

JOB = "/v1/books/closing-job"
DAYS = [REAL_DAY - timedelta(age) for age in reversed(range(8))]
CALLS = {
    str(day): [call._replace(serial=100 * number + call.serial) for call in make_calls(3 + number, day)]
    for number, day in enumerate(DAYS)
}
EXPECTED = {(partner, day): amount for day, calls in CALLS.items() for partner, amount in amounts_of(calls).items()}
MOMENTS = ("statement-*", "records-*", "[0-9]" * 8)
"""Names of new files in a journal: two that a closing stores first, and the step that closes the period."""


def read_periods(alpha):
    """Return the state and the amount of each period, once the accounts have been read."""
    accounts = until(lambda: alpha.request("GET", "/chains/alpha-own/v1/settlement/accounts"))["accounts"]
    return sorted(
        (account["partner"], period["period"], period["state"], Decimal(payment["amount"]))
        for account in accounts
        for period in account["periods"]
        for payment in period["payments"]
    )


def wait_for_all_amounts(alpha):
    """Wait until each period is listed once with its whole amount; return how many are closed."""
    expected = sorted((partner, day, amount) for (partner, day), amount in EXPECTED.items())
    until_equal(lambda: [(partner, day, amount) for partner, day, _, amount in read_periods(alpha)], expected)
    until_equal(lambda: alpha.request("GET", "/v1/reconciliation")["items"], [])
    return sum(state == "agreed" for _, _, state, _ in read_periods(alpha))


def kill_during_job(alpha, process, pattern):
    """Start the job, and kill the service as soon as the journals have two more files with a name like ``pattern``."""
    settlement = alpha.carrier.own_chain.settlement
    journals = {file.parent for file in settlement.rglob("00000001")}

    def count_files():
        return sum(len(list(journal.glob(pattern))) for journal in journals)

    wanted = count_files() + 2
    deadline_s = time.monotonic() + WAIT_S
    alpha.request("POST", JOB, {"last_day": str(REAL_DAY)})
    while count_files() < wanted:
        assert time.monotonic() < deadline_s, alpha.request("GET", JOB)
        # The files of one statement are only milliseconds apart.
        time.sleep(0.0005)
    process.kill()
    assert process.wait(WAIT_S) == -signal.SIGKILL


def close_the_rest(alpha):
    """Close the open periods from the terminal; return the output of the command, and the books afterwards."""
    words = ["books", "close", str(REAL_DAY), "--home", str(alpha.carrier.path)]
    result = CliRunner().invoke(ledgerctl.app, words)
    assert result.exit_code == 0, result.output
    assert wait_for_all_amounts(alpha) == len(EXPECTED)
    numbers = {
        (partner, period["period"]): period["statement"]
        for partner in ADDRESSES
        for period in alpha.request("GET", f"/v1/payments?partner={partner}")["periods"]
    }
    return result, (read_periods(alpha), numbers)


def test_no_period_is_closed_twice_or_by_half(tmp_path, monkeypatch):
    monkeypatch.setattr("ledgerd.cli.carrier.closing_job.PROGRESS_INTERVAL_S", 0)
    alpha = PresentCarrier(tmp_path, "alpha", machine=None)
    with serving(alpha.carrier):
        alpha.add_partners(first_day=DAYS[0])
        alpha.post_cdrs(call.cdr() for calls in CALLS.values() for call in calls)
        assert wait_for_all_amounts(alpha) == 0
    copy = shutil.copytree(alpha.carrier.path, tmp_path / "undisturbed", ignore=shutil.ignore_patterns("*.sock"))

    closed_counts = []
    for pattern in MOMENTS:
        with serving(alpha.carrier) as served:
            closed_counts.append(wait_for_all_amounts(alpha))
            kill_during_job(alpha, served.process, pattern)
    with serving(alpha.carrier):
        closed_counts.append(wait_for_all_amounts(alpha))
        assert closed_counts == sorted(set(closed_counts))
        assert closed_counts[-1] < len(EXPECTED)
        result, after_kills = close_the_rest(alpha)
        assert result.output.count(" closed: ") == len(EXPECTED) - closed_counts[-1]
        backup = alpha.back_up()
    audit = CliRunner().invoke(verify.app, ["carrier", str(backup), "--jobs", "1"])
    assert audit.exit_code == 0, audit.output

    alpha.carrier = Directory.open(copy)
    with serving(alpha.carrier):
        wait_for_all_amounts(alpha)
        result, undisturbed = close_the_rest(alpha)
    assert "Closing: 0 of 2 accounts done" in result.stderr
    assert after_kills == undisturbed
