"""Only the invited machine gets a copy, and an older primary neither overwrites it nor starts."""

import re
import shutil
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from ledger.errors import PeerError
from ledger.util.time_units import HOUR_MS, MINUTE_MS
from ledgerd.backup.books_gap import read_books_gap
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.legs.call_database import open_read_only
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.upkeep.standby.connection import PrimaryUnreachable, ask_primary
from ledgerd.carrier.upkeep.standby.follower import try_update
from ledgerd.carrier.upkeep.standby.link import CODE_PREFIX, invite_standby, parse_standby_code, read_primary_link
from ledgerd.doctor.standby_findings import examine_standby
from tests.integration.carrier.upkeep.standby.kit import ServiceWithStandby, ledgerctl_output
from tests.integration.service.whole_way_kit import RefusedError, speed_up, until
from tests.kits.carrier_kit import make_carrier


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    speed_up(monkeypatch)
    service = ServiceWithStandby(tmp_path)
    service.start()
    yield service
    service.stop()


def test_code_admits_one_machine_until_it_is_removed(alpha, tmp_path_factory):
    def check_refused(code, reason):
        home = tmp_path_factory.mktemp("other")
        with pytest.raises(RefusedError, match=reason):
            ledgerctl_output("standby", "join", code, "--home", home)
        assert not list(home.rglob("secret"))

    check_refused(invite_standby(alpha.carrier, alpha.carrier.settings.endpoint, now_ms() - HOUR_MS), "not accept")
    code = alpha.invite()
    for field, reason in (("pin", "TLS key"), ("secret", "not accept")):
        check_refused(CODE_PREFIX + replace(parse_standby_code(code), **{field: bytes(16)}).to_text(), reason)
    with pytest.raises(RefusedError, match="not empty"):
        ledgerctl_output("standby", "join", code, "--home", alpha.carrier.path)
    alpha.on_standby("standby", "join", code)
    check_refused(code, "not accept")
    with pytest.raises(RefusedError, match="is a standby"):
        alpha.on_standby("books", "confirm")
    alpha.command("standby", "remove", "--yes")
    assert "not accept" in try_update(alpha.standby)
    with pytest.raises(RefusedError, match="is running"):
        alpha.on_standby("standby", "promote", "--primary-is-off")


def test_doctor_shows_the_lag_on_both_machines(alpha):
    for _ in range(2):
        alpha.update_standby()
    for home in (alpha.carrier.path, alpha.standby):
        findings = [next(examine_standby(home, now_ms() + later)) for later in (0, 2 * MINUTE_MS, HOUR_MS)]
        assert [finding.level.value for finding in findings] == ["ok", "warn", "bad"]


def test_backup_of_a_standby_is_verified(alpha):
    alpha.update_standby()
    assert alpha.on_standby("backup", alpha.backup).endswith(", verified\n")


def test_backup_of_a_standby_takes_the_machines_other_directories_too(alpha, tmp_path):
    alpha.update_standby()
    other = make_carrier(tmp_path, "beta").path
    assert alpha.on_standby("backup", alpha.backup, "--include", other).endswith(", verified\n")
    ledgerctl_output("restore", alpha.backup, tmp_path / "restored")
    restored = [Carrier.open(tmp_path / "restored" / path.relative_to("/")) for path in (alpha.standby, other)]
    assert [carrier.name for carrier in restored] == ["alpha", "beta"]


def test_primary_from_a_disk_snapshot_waits_for_a_decision(alpha):
    home = alpha.carrier.path
    alpha.update_standby()
    alpha.stop()
    shutil.copytree(home, alpha.backup)
    (home / "later").touch()
    alpha.start()
    alpha.stop()
    shutil.rmtree(home)
    alpha.backup.rename(home)
    started = alpha.launch()
    until(lambda: "has older books" in try_update(alpha.standby))
    assert "has later books" in next(examine_standby(home, now_ms())).what
    assert (started.done(), len(list(alpha.standby.rglob("later")))) == (False, 1)
    alpha.command("standby", "remove", "--yes")
    until(started.done)
    assert [task["kind"] for task in alpha.request("GET", "/v1/chains")["tasks"]] == ["restore"]


def test_primary_without_its_standby_logs_the_remedy(alpha, monkeypatch):
    monkeypatch.setattr("ledgerd.carrier.app.main.STANDBY_OVERDUE_S", 0.05)
    monkeypatch.setattr("ledgerd.carrier.app.main.get_log", Mock(return_value=(log := Mock())))
    alpha.update_standby()
    alpha.stop()
    started = alpha.launch()
    until(lambda: log.error.call_count > 1)
    assert "ledgerctl standby remove" in log.error.call_args.kwargs["hint"]
    assert not started.done()
    alpha.command("standby", "remove", "--yes")
    until(started.done)


def test_interrupted_promotion_is_completed_without_the_primary(alpha, monkeypatch):
    alpha.update_standby()
    (alpha.carrier.path / "later").touch()
    rename = Path.rename

    def fail_at_secret(path, target):
        if path.name == "secret":
            raise OSError(5, "Input/output error")
        return rename(path, target)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", fail_at_secret)
        with pytest.raises(RefusedError, match="Input/output"):
            alpha.on_standby("standby", "promote")
    alpha.stop()
    assert "interrupted" in try_update(alpha.standby)
    alpha.promote()
    assert ((alpha.carrier.path / "later").exists(), read_books_gap(alpha.carrier.path)) == (True, None)


@pytest.mark.parametrize("lost_step", ["stop", "copy"])
def test_both_doctors_report_a_take_over_that_has_lost_its_link(alpha, monkeypatch, lost_step):
    def first_finding(home):
        finding = next(examine_standby(home, now_ms()))
        return f"{finding.level.value}: {finding.what}. {finding.todo}"

    def lose_the_answer(link, step, *more):
        if step != lost_step:
            return ask_primary(link, step, *more)
        with suppress(PeerError), ask_primary(link, step, *more):
            pass
        raise PrimaryUnreachable("the connection was lost")

    alpha.update_standby()
    with monkeypatch.context() as patch:
        for module in ("promotion", "follower"):
            patch.setattr(f"ledgerd.carrier.upkeep.standby.{module}.ask_primary", lose_the_answer)
        with pytest.raises(RefusedError, match=r"(?i)run this command again"):
            alpha.on_standby("standby", "promote")
    assert re.match(r"bad: the take-over is not finished.*standby promote again", first_finding(alpha.standby))
    alpha.update_standby()
    assert "the primary has stopped, and neither machine" in first_finding(alpha.standby)
    assert re.match(r"bad: .*has not reported that it has taken over.*promote", first_finding(alpha.carrier.path))
    assert "Nothing was lost" in alpha.on_standby("standby", "promote")
    assert "the standby has taken over" in first_finding(alpha.carrier.path)
    assert not (alpha.standby / "standby-received").exists()


def test_refused_take_over_leaves_a_healthy_standby(alpha):
    alpha.update_standby()
    alpha.stop()
    with pytest.raises(RefusedError, match="may still be signing"):
        alpha.on_standby("standby", "promote")
    assert {finding.level.value for finding in examine_standby(alpha.standby, now_ms())} == {"ok"}


def test_large_database_of_a_running_service_reaches_the_standby(alpha, monkeypatch, tmp_path):
    monkeypatch.setattr("ledgerd.carrier.upkeep.standby.large_databases.LARGE_BYTES", 1)
    alpha.update_standby()
    (deck := tmp_path / "rates.csv").write_text("prefix,destination,rate,currency\n44,United Kingdom,0.01,EUR\n")
    alpha.command("partner", "add", "beta", "--trunk", "203.0.113.0/24", "--their-prices", deck)
    until(lambda: list(alpha.carrier.path.rglob("settlement/backup.sock")))
    created_ms = now_ms()
    until(lambda: not try_update(alpha.standby) and read_primary_link(alpha.standby).database_ms > created_ms)
    with open_read_only(alpha.standby / "standby-copy/chains/alpha-own/settlement/calls.duckdb") as tables:
        assert tables.fetch_rows("SELECT member FROM book.about") == [("alpha",)]
