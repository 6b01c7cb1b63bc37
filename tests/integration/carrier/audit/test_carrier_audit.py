"""``ledger-verify carrier`` passes an honest carrier, and names whatever was changed in its files.

``LEDGERD_AUDIT_SEEDS=1-10`` makes every change with each of these seeds. By default, every second one is made.
"""

import base64
import json
import os
import random
import re
import shutil
import sqlite3
from contextlib import closing
from decimal import Decimal
from hashlib import sha256

import pytest
from typer.testing import CliRunner

from ledger import merkle
from ledger.errors import LedgerError
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import format_time
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.carrier.audit import own_accounts, workspace
from ledgerd.carrier.audit.accounts import Account
from ledgerd.carrier.audit.audit import audit_carrier
from ledgerd.carrier.audit.books import Books
from ledgerd.carrier.audit.checkpoints import Checkpoints, check_books
from ledgerd.carrier.audit.export import write_export
from ledgerd.carrier.audit.export_signature import SIGNATURES_FILE, hash_files
from ledgerd.carrier.audit.findings import Findings
from ledgerd.carrier.audit.sources import EXPORT_FILE, open_source
from ledgerd.carrier.audit.units import parse_period
from ledgerd.carrier.billing.statements.files.timestamping import TimestampAuthority
from ledgerd.cli import ledgerctl
from ledgerd.cli.verify import verify
from ledgerd.doctor.file_findings import examine_files
from tests.integration.carrier.audit import kit
from tests.integration.carrier.audit.kit import CHANGES, CLOSED_DAY, DAYS, DROPPED_DAY, OPEN_DAY
from tests.integration.carrier.billing.statements.authority import running_authority
from tests.integration.carrier.billing.statements.forgeries import unzip
from tests.integration.documented_commands import ROOT
from tests.integration.legs.kit import amounts_of
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError

FIRST_SEED, _, LAST_SEED = os.environ.get("LEDGERD_AUDIT_SEEDS", "1").partition("-")
pytestmark = pytest.mark.xdist_group("carrier_audit")


@pytest.fixture(scope="module")
def alpha(tmp_path_factory):
    with virtual_carrier(tmp_path_factory.mktemp("audited"), kind=kit.AuditedCarrier) as carrier:
        carrier.work()
    carrier.command("audit-export", carrier.folder / "export")
    return carrier


@pytest.fixture
def home(alpha, tmp_path):
    return shutil.copytree(alpha.carrier.path, tmp_path / "alpha")


@pytest.fixture
def export(alpha, tmp_path):
    return shutil.copytree(alpha.folder / "export", tmp_path / "export")


def audit(*words):
    result = CliRunner().invoke(verify.app, ["carrier", *map(str, words), "--jobs", "1"])
    return result.exit_code, result.output or repr(result.exception)


def snapshot(folder):
    return {path: (path.stat().st_mtime_ns, path.is_file() and path.read_bytes()) for path in folder.rglob("*")}


def test_an_honest_directory_passes_with_the_figures_of_the_model_and_stays_unchanged(alpha, home, tmp_path):
    for path in (home, *home.rglob("*")):
        path.chmod(0o500 if path.is_dir() else 0o400)
    before = snapshot(home)
    status, output = audit(home, "--json", tmp_path / "report.json")
    assert snapshot(home) == before
    for path in (home, *home.rglob("*")):
        path.chmod(0o700)
    assert status == 0, output
    report, calls = json.loads((tmp_path / "report.json").read_bytes()), [*sum(alpha.calls.values(), [])]  # noqa: RUF017
    beta, gamma = report["accounts"]
    assert (beta["calls"], beta["open_calls"], Decimal(beta["revenue"])) == (12, 4, sum(map(alpha.revenue, DAYS)))
    assert (gamma["seconds"], Decimal(gamma["cost"])) == (
        sum(call.talk_s for call in calls),
        amounts_of(calls)["gamma"],
    )
    (balance,) = report["balances"]
    assert Decimal(balance["balance"]) == alpha.revenue(DROPPED_DAY) + alpha.revenue(CLOSED_DAY) - kit.PAID
    assert sum(report["rows"].values()) == len(calls) + 2
    assert report["counts"]["Calls of dropped days, checked against their statements"] == 4
    assert report["not_checked"] == []
    changes = sorted((change["what"].split()[0], change["actor"]) for change in report["changes"])
    assert changes == [(verb, "admin") for verb in "Applied Applied Corrected Reversed Shifted Withdrew".split()]  # noqa: SIM905
    assert "verified" not in output.lower()
    assert output.splitlines()[0].endswith(f"are consistent up to {format_time(report['to_time_ms'])}")


def test_a_period_has_only_its_own_calls_and_problems(alpha, home):
    kit.drop_open_day(home, None)
    report = audit_carrier(home, parse_period(str(DROPPED_DAY)))
    assert report.ok, report.problems
    assert (Decimal(report.accounts[0].revenue), report.changes) == (alpha.revenue(DROPPED_DAY), [])
    assert not audit_carrier(home, parse_period(str(OPEN_DAY.year))).ok


def test_the_manuals_monthly_audits_confirm_the_last_report(alpha, home, tmp_path, monkeypatch):
    """The days of this carrier stand for the manual's months."""
    page = (ROOT / "docs/audit/carrier-audit.md").read_text()
    page = page.replace("2026-09", str(CLOSED_DAY)).replace("2026-10", str(OPEN_DAY))
    first, second = (line.split() for line in re.findall(r"^\$ ledger-verify carrier (.*)", page, re.MULTILINE))
    monkeypatch.chdir(tmp_path)
    shutil.copyfile(alpha.folder / "earlier.backup", first[0])
    assert audit(*first)[0] == 0
    assert CliRunner().invoke(ledgerctl.app, ["backup", second[0], "--home", str(home)]).exit_code == 0
    status, output = audit(*second)
    assert (status, "Verified against the holder of the keys" in output) == (0, True), output
    report = json.loads((tmp_path / second[-1]).read_bytes())
    assert Decimal(report["accounts"][0]["revenue"]) == alpha.revenue(OPEN_DAY)


def test_an_audit_in_many_parts_gives_the_same_report(home, monkeypatch):
    kit.change_destination_and_price(home, None)
    whole = audit_carrier(home)
    monkeypatch.setattr(workspace, "PART_ROWS", 5)
    monkeypatch.setattr(workspace, "SORTED_ROWS", 10)
    assert (whole.verdict, audit_carrier(home)) == ("failed", whole)


def test_an_export_passes_without_keys_and_numbers_and_says_what_it_lacks(alpha, export):
    report = audit_carrier(export)
    assert report.ok, report.problems
    assert Decimal(report.accounts[0].revenue) == sum(map(alpha.revenue, DAYS))
    assert ["vault" in each.what for each in report.not_checked] == [True, False]
    stored = b"".join(data for _, data in snapshot(export).values() if data)
    secrets = [path.read_bytes().strip() for path in alpha.carrier.path.rglob("secret")]
    numbers = [call.called[1:].encode() for calls in alpha.calls.values() for call in calls]
    for text in (b"PRIVATE KEY", b"wrapped", *secrets, *(bytes.fromhex(each.decode()) for each in secrets), *numbers):
        assert text not in stored
    assert {len(prefix) for (prefix,) in kit.run_sql(export / kit.DATABASE, "SELECT prefix FROM leg")} == {3}


@pytest.mark.parametrize("seed", range(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED) + 1))
@pytest.mark.parametrize("name", list(CHANGES)[:: 1 if "LEDGERD_AUDIT_SEEDS" in os.environ else 2])
def test_a_changed_dropped_or_repeated_value_fails_the_audit_which_names_it(home, name, seed):
    place = CHANGES[name](home, random.Random(f"{name} {seed}"))
    report = audit_carrier(home)
    assert report.verdict == "failed"
    assert any(place in str(problem) for problem in report.problems), (place, report.problems)


@pytest.mark.parametrize("change", kit.UNPROVABLE_CHANGES)
def test_a_change_of_what_nothing_anchors_is_reported_with_its_count_and_amount(home, change):
    what, count, amount = change(home)
    (line,) = (line for line in audit(home)[1].splitlines() if what in line)
    assert line.endswith(f": {count} ({amount:.2f} EUR)")


def test_earlier_books_beside_a_log_with_entries_fail_the_audit(export):
    kit.add_earlier_books(export)
    problems = [(problem.check, problem.where) for problem in audit_carrier(export).problems]
    assert problems == [("books", "books.json"), ("export", "books.json")]


def test_an_export_names_each_file_that_was_changed_added_or_removed_after_it_was_signed(export):
    kit.change_destination_and_price(export, None)
    kit.CHANGES["books payment added"](export, random.Random(1))
    (export / "manifests.sqlite").unlink()
    (export / kit.BETA / "notes").touch()
    (export / "chains/.DS_Store").touch()
    assert {problem.where: problem.what.split()[3] for problem in audit_carrier(export).problems} == {
        kit.DATABASE: "changed",
        "books.log": "changed",
        "books.head": "changed",
        "manifests.sqlite": "removed",
        f"{kit.BETA}/notes": "added",
    }


@pytest.mark.parametrize("key", [None, "submit.pem", "node.pem"])
def test_only_the_submit_key_can_sign_a_changed_export(alpha, export, key):
    kit.change_destination_and_price(export, None)
    info = json.loads((export / EXPORT_FILE).read_bytes()) | {"files": hash_files(export)}
    (export / EXPORT_FILE).write_text(text := json.dumps(info))
    (export / SIGNATURES_FILE).unlink()
    if key:
        signer = read_key(alpha.carrier.path / "chains/alpha-own" / key, is_dev=False)
        signature = signer.sign(sha256(b"ledgerd/audit-export/1\0" + text.encode()).digest())
        (export / SIGNATURES_FILE).write_text(json.dumps({"alpha-own": signature.hex()}))
    assert [problem.where for problem in audit_carrier(export).problems] == [EXPORT_FILE] * (key != "submit.pem")


def test_an_export_does_not_vouch_for_a_payment_that_was_added_without_the_key(home, tmp_path):
    kit.CHANGES["books payment added"](home, random.Random(1))
    write_export(home, tmp_path / "new")
    (problem,) = audit_carrier(tmp_path / "new").problems
    assert str(problem) == f"books.log, line {len(kit.read_books(home))}: the line was added or changed without the key"


def export_with(home, target, *options):
    result = CliRunner().invoke(ledgerctl.app, ["audit-export", str(target), "--home", str(home), *options])
    return result.exit_code, result.output + str(result.exception or "")


def hide_change_behind_pending_rates(home, _dice):
    kit.change_destination_and_price(home, None)
    kit.run_sql(home / kit.DATABASE, "DELETE FROM applied WHERE partner = 'gamma'")
    return "has not applied the latest changes"


def hide_change_by_deleting_the_vault(home, _dice):
    kit.change_destination_without_vault(home)
    return "the vault lacks the numbers"


def hide_change_by_damaging_the_vault(home, _dice):
    kit.change_destination_and_price(home, None)
    (home / kit.VAULT / "vault.sqlite").write_bytes(b"damaged" * 1_000)
    return "vault"


@pytest.mark.parametrize(
    "change",
    [
        kit.change_destination_and_price,
        kit.change_route_and_legs,
        hide_change_behind_pending_rates,
        hide_change_by_deleting_the_vault,
        hide_change_by_damaging_the_vault,
    ],
)
def test_calls_that_the_vault_does_not_confirm_are_not_exported(home, tmp_path, change):
    place = change(home, None)
    status, output = export_with(home, tmp_path / "new")
    assert (status != 0, place in output, (tmp_path / "new").exists()) == (True, True, False), output


def test_the_report_of_an_export_says_whether_the_carrier_has_compared_it_with_the_vault(home, export, tmp_path):
    verdict, claim = audit(export)[1].splitlines()[:2]
    assert "calls that were not compared with the vault (21)" in verdict.partition("; not checked: ")[2]
    assert claim.startswith("The carrier states that its own audit, with the vault, found no problem")
    kit.change_destination_and_price(home, None)
    assert export_with(home, tmp_path / "new", "--no-vault")[0] == 0
    assert audit(tmp_path / "new")[1].splitlines()[1].startswith("The carrier did not compare the calls with its vault")


def test_deleted_manifests_are_not_taken_for_an_older_copy(home):
    kit.run_sql(home / "agent/vault/vault.sqlite", "DELETE FROM manifest")
    assert "its manifests were deleted" in audit(home)[1]


def test_a_changed_product_is_not_put_down_to_an_earlier_release(home):
    CHANGES["leg product"](home, random.Random(1))
    assert audit_carrier(home).not_checked == []


@pytest.mark.parametrize(
    ("closed_days", "lag_ms_max", "verdict"),
    [(True, DAY_MS, "undecided"), (False, 1, "undecided"), (False, DAY_MS, "consistent")],
    ids=["behind a closing", "behind for long", "briefly behind"],
)
def test_calls_do_not_vanish_from_the_figures_if_the_database_says_that_it_has_yet_to_read_them(
    home, monkeypatch, closed_days, lag_ms_max, verdict
):
    monkeypatch.setattr(own_accounts, "UNREAD_MS_MAX", lag_ms_max)
    removed = "DELETE FROM leg", "DELETE FROM closed_day", "DELETE FROM dropped_day"
    kit.run_sql(home / kit.DATABASE, "UPDATE about SET height = 0", *removed)
    if not closed_days:
        monkeypatch.setattr(Account, "closed", [])
        monkeypatch.setattr("ledgerd.carrier.audit.audit.check_periods", lambda *_: None)
    report = audit_carrier(home)
    assert (report.verdict, report.accounts) == (verdict, [])
    assert any("yet to price" in each.what and each.count > 20 for each in report.not_checked)


@pytest.mark.parametrize("mark", ["is_withdrawn", "is_failover"])
def test_a_mark_that_hides_a_billed_call_from_the_traffic_fails_the_audit(home, mark):
    place = kit.on_leg(f"UPDATE leg SET facts = struct_update(facts, {mark} := true)")(home, random.Random(1))
    assert [place in problem.where for problem in audit_carrier(home).problems] == [True]


def test_calls_cannot_lose_their_prices_unnoticed_to_a_product_without_rates(home):
    kit.run_sql(
        home / kit.VAULT / "vault.sqlite",
        """UPDATE route_list SET routes = replace(routes, '"gamma","",', '"gamma","free",')""",
    )
    kit.run_sql(
        home / kit.DATABASE,
        "UPDATE leg SET product = 'free', price = NULL, destination = NULL WHERE partner = 'gamma'",
        "DELETE FROM closed_day WHERE partner = 'gamma'",
    )
    problems = {problem.what for problem in audit_carrier(home).problems}
    assert problems == {"the direction, product or LRN is not the one that the record commits to"}
    report = audit_carrier(home, uses_vault=False)
    assert [each.count for each in report.not_checked if "unpriced" in each.what] == [report.accounts[1].calls]


def test_an_emptied_vault_is_not_taken_for_erasures(home):
    with closing(sqlite3.connect(home / "chains/alpha-own/data/vault/vault.sqlite")) as db, db:
        db.execute("DELETE FROM piece")
    report = audit_carrier(home)
    assert (report.verdict, ["has not erased them" in reason for reason in report.undecided]) == ("undecided", [True])


def test_a_deleted_vault_gives_no_verdict_unless_the_auditor_skips_it(home):
    shutil.rmtree(home / kit.VAULT)
    report = audit_carrier(home)
    assert (report.verdict, ["has not erased them" in reason for reason in report.undecided]) == ("undecided", [True])
    assert audit_carrier(home, uses_vault=False).ok


def test_calls_without_link_keys_keep_their_amounts_and_a_price_from_some_upload(alpha, home):
    kit.delete_link_keys(home)
    earlier_rates = "UPDATE leg SET price = price * {0} / {1} WHERE partner = 'beta' AND prefix = '447'"
    kit.run_sql(
        home / kit.DATABASE, earlier_rates.format(kit.CENTS_A_MINUTE["beta"]["447"], kit.NEW_RATES["beta"]["447"])
    )
    assert audit_carrier(home).problems == []
    place = kit.on_leg("UPDATE leg SET price = price + 1", "partner = 'gamma' AND price > 0 AND shift_ms IS NULL")(
        home, random.Random(1)
    )
    assert [place in problem.where for problem in audit_carrier(home).problems] == [True]
    kit.run_sql(home / kit.DATABASE, "DELETE FROM leg", "DELETE FROM closed_day", "DELETE FROM dropped_day")
    (beta,) = audit_carrier(home, parse_period(str(DROPPED_DAY))).accounts
    assert Decimal(beta.revenue) == alpha.revenue(DROPPED_DAY)


def test_without_checkpoints_the_seals_of_the_books_are_checked(home):
    with open_source(home) as files:
        books, honest, changed = Books(files, Findings()), Findings(), Findings()
        check_books(Checkpoints(), books, files, honest)
        books.lines[1] = books.lines[1].replace(b'"time_ms":1', b'"time_ms":2')
        check_books(Checkpoints(), books, files, changed)
    assert (honest.problems, [problem.where for problem in changed.problems]) == ([], ["books.log, line 2"])


def test_neither_an_erasure_nor_a_closing_accepts_what_was_changed_without_a_key(tmp_path):
    with virtual_carrier(tmp_path, kind=kit.AuditedCarrier) as carrier:
        home, calls = carrier.carrier.path, kit.calls_on(OPEN_DAY, 0)
        carrier.add_partners()
        carrier.add_premium_rates()
        carrier.deliver(calls, "live")
        carrier.stop()
        kit.run_sql(home / kit.DATABASE, "UPDATE leg SET prefix = '44'")
        carrier.command("erase", next(call.called for call in calls if "+447" in call.called), "--reason", "letter")
        kit.change_route_and_legs(home, None)
        kit.add_earlier_books(home)
        carrier.rebuild_database()
        assert "moved_to" in (home / "books.json").read_text()
        with pytest.raises(RefusedError, match="another direction, product or LRN than the chain for 4 calls"):
            carrier.close_day("gamma")
        assert carrier.close_day("beta") == {"beta": amounts_of(calls)["beta"]}
    unproven = {each.what.partition(" at ")[0]: each.amounts for each in audit_carrier(home).not_checked}
    assert unproven["Earlier changes of the entries that were copied from books.json"] == {"EUR": "2.50"}


def raise_price(rows):
    rows[0][6] = str(Decimal(rows[0][6]) + 1)
    return 10_000


def repeat_call(rows):
    rows.append(rows[0])
    return int(Decimal(rows[0][6]) * 10_000)


def keep_refund(rows):
    assert rows[-1][0] == "adjustment"
    rows[-1][6] = str(Decimal(rows[-1][6]) + 1)
    return 10_000


@pytest.mark.parametrize(
    ("number", "change", "what"),
    [
        (2, raise_price, "the price on statement 2 does not follow from the rates of that time"),
        (2, lambda rows: rows[0].__setitem__(5, "1") or 0, "the duration on a statement differs from the record"),
        (2, repeat_call, "the call is billed twice"),
        (2, lambda rows: -int(Decimal(rows.pop()[6]) * 10_000), f"alpha has charged for {CLOSED_DAY}"),
        (3, keep_refund, f"alpha has charged for {CLOSED_DAY}"),
    ],
    ids=["price", "duration", "repeated", "dropped", "adjustment"],
)
def test_a_statement_that_was_wrong_when_it_was_closed_is_found_without_any_hash(export, number, change, what):
    kit.rewrite_statement(export, number, change)
    problems = [problem for problem in audit_carrier(export).problems if problem.check == "billing"]
    assert any(what in problem.what for problem in problems), problems


def test_a_change_that_the_database_has_yet_to_apply_gives_no_verdict(home):
    kit.run_sql(
        home / kit.DATABASE,
        "DELETE FROM applied WHERE key LIKE 'upload%'",
        "UPDATE leg SET price = 0 WHERE partner = 'beta'",
    )
    status, output = audit(home)
    assert (status, "has not applied the latest changes of the account with beta" in output) == (2, True)


def test_evidence_is_confirmed_and_reveals_a_history_that_was_put_back(alpha, tmp_path):
    earlier, statement = alpha.folder / "earlier.backup", alpha.folder / "statement.zip"
    reports = [tmp_path / name for name in ("earlier.json", "later.json")]
    assert audit(earlier, "--json", reports[0])[0] == 0
    status, output = audit(
        alpha.folder / "export", "--evidence", reports[0], "--evidence", statement, "--json", reports[1]
    )
    assert status == 0, output
    assert "Verified against the holder of the keys\n  chain alpha-own and what it anchors" in output
    assert "the statements for beta up to number 3" in output
    status, output = audit(earlier, "--evidence", reports[1], "--evidence", statement)
    assert status == 1
    assert "later.json: chain alpha-own was rewritten or cut off" in output
    assert "statement.zip: statement 3 from alpha to beta is missing" in output
    assert "Verified" not in output
    assert "unrecognised evidence" in audit(earlier, "--evidence", alpha.carrier.path / "books.head")[1]


def test_evidence_reveals_steps_that_were_given_up_and_books_that_were_started_again(home):
    with open_source(home) as files:
        earlier, lines = Books(files, Findings()), kit.read_books(home)
        head = len(lines), earlier.hashes[-1]
        kit.write_books(home, [*lines, [{"kind": "loss", "time_ms": 0, "actor": "", "partner": "beta", "data": 7}]])
        with pytest.raises(LedgerError, match="step 8 of the account with beta was given up"):
            Books(files, Findings()).verify_unchanged(*head)
        kit.write_books(home, [*lines[1:], lines[0]])
        with pytest.raises(LedgerError, match="have changed"):
            Books(files, Findings()).verify_unchanged(*head)


@pytest.mark.system("openssl")
def test_time_stamps_are_evidence_of_checkpoints_and_statements(alpha, export, tmp_path, monkeypatch):
    seen, describe = [], Checkpoints.describe
    monkeypatch.setattr(Checkpoints, "describe", lambda self: seen.append(self) or describe(self))
    number = audit_carrier(export).anchoring.checkpoints
    digest, records = seen[0].digest_of(number), sha256(b"records").digest()
    with running_authority(tmp_path) as authority:
        stamp = TimestampAuthority(authority.url, "").stamp
        response = stamp(merkle.node_hash(*sorted((digest, records))))
        (tmp_path / "statement.tsr").write_bytes(
            stamp(unzip((alpha.folder / "statement.zip").read_bytes())["statement.json"])
        )
    values = {"digest": digest, "records": records, "response": response}
    day = {"checkpoint": number} | {name: base64.b64encode(value).decode() for name, value in values.items()}
    (tmp_path / "day.json").write_text(json.dumps(day))
    evidence = "--evidence", tmp_path / "day.json", "--evidence", tmp_path / "statement.tsr", "--timestamp-ca"
    status, output = audit(export, *evidence, tmp_path / "root.pem")
    assert (status, output.count("as they were at")) == (0, 2), output
    assert audit(export, *evidence, tmp_path / "other.pem")[1].count("not from the trusted authority") == 2
    status, output = audit(alpha.folder / "earlier.backup", *evidence, tmp_path / "root.pem")
    assert (status, output.count("lacks checkpoint"), output.count("none of the stored statements")) == (1, 1, 1)


@pytest.mark.parametrize("kinds", [["statement"], ["calls"], ["statement", "rates", "records", "prices"]])
def test_a_deleted_statement_file_passes_neither_the_doctor_nor_a_backup(alpha, home, tmp_path, kinds):
    digest = min((home / kit.BETA).glob("statement-*")).name.partition("-")[2]
    for kind in kinds:
        (home / kit.BETA / f"{kind}-{digest}").unlink()
    findings = [str(finding) for finding in examine_files(type(alpha.carrier).open(home))]
    assert any("is incomplete: the file is missing" in finding for finding in findings)
    assert sum(f"{kinds[0]}-{digest}" in finding for finding in findings) == 1
    assert {finding.count(str(home)) for finding in findings} == {1}
    if kinds == ["calls"]:
        result = CliRunner().invoke(ledgerctl.app, ["backup", str(tmp_path / "new.backup"), "--home", str(home)])
        assert (result.exit_code != 0, "verified" in result.output) == (True, False)
        assert f"calls-{digest}" in result.output + str(result.exception)
        assert (tmp_path / "new.backup").exists()
