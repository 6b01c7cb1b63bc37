"""From a carrier's CDRs and rate decks to its customer's verdict on the statement."""

import base64
import errno
import io
import json
import re
from functools import partial
from hashlib import sha256
from threading import Event
from types import SimpleNamespace
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import ProxyHandler, Request, build_opener

import pytest
import tomlkit
from python_calamine import CalamineWorkbook
from structlog.testing import capture_logs
from typer.testing import CliRunner

from ledger.crypto import PrivateKey
from ledger.errors import ConfigError, LedgerError
from ledgerd.audit.statements.record_tree import follow_path
from ledgerd.carrier.billing.statements.files.timestamping import TimestampAuthority
from ledgerd.carrier.billing.statements.stamped_records import join_accounts
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.service.account_api import page_service
from ledgerd.carrier.service.account_api.api import endpoints
from ledgerd.cli import ledgerctl
from ledgerd.cli.verify import verify
from tests.integration.carrier.billing.statements import forgeries, kit
from tests.integration.carrier.billing.statements.authority import openssl, running_authority
from tests.integration.carrier.billing.statements.forgeries import rows_of, signed, unzip
from tests.integration.service.whole_way_kit import RefusedError, until
from tests.kits.waiting import WAIT_S, wait_until
from tests.ledgerd.carrier.billing.statements.files.test_balance_pdf import text_of

SECOND = f"/statements/beta/{kit.DAYS[1]}"


@pytest.fixture(scope="module")
def issued(tmp_path_factory):
    with kit.issuing_carrier(tmp_path_factory.mktemp("issuer")) as issued:
        yield issued


@pytest.fixture
def check(tmp_path):
    def run(data, *options, earlier=(), status=0):
        paths = [tmp_path / f"{number}.zip" for number in range(len(earlier) + 1)]
        for path, contents in zip(paths, [data, *earlier], strict=True):
            path.write_bytes(contents)
        words = ["statement", paths[0], *options, *(f"--earlier={path}" for path in paths[1:])]
        result = CliRunner().invoke(verify.app, list(map(str, words)), catch_exceptions=False)
        assert result.exit_code == status, result.output
        return result.output

    return run


def test_statement_has_only_the_rates_that_give_its_prices(issued, check):
    files, output = unzip(issued.statements[1]), check(issued.statements[1])
    rates = {row["id"]: (row["product"], row["prefix"], row["rate"]) for row in rows_of(files["rates.csv"])}
    assert {row["seconds"]: (row["price"], *rates.pop(row["rate_ids"])) for row in rows_of(files["calls.csv"])} == {
        "31": ("0.0840", "", "447", "0.1234"),
        "50": ("0.1000", "", "44", "0.12"),
        "100": ("0.1000", "", "44", "0.06"),
        "119": ("0.0600", "", "1212", "0.03"),
        "200": ("0.6000", "premium", "44", "0.18"),
    }
    assert rates == {}
    totals = [
        f"The calls total {each}, before fees and credit"
        for each in ("0.88 EUR in favour of alpha", "0.06 USD in favour of beta")
    ]
    assert "\n  ".join([*totals, "All prices match"]) in output
    assert (output.startswith("OK: statement beta-0002 for beta"), "pays" in output) == (True, False)
    assert "identity is not verified" in output
    assert "the issuer's own claim" in output


@pytest.fixture
def exports(issued, monkeypatch):
    """Begin downloads at once. Return a function that lists their files in the service."""
    monkeypatch.setattr(endpoints, "EXPORT_WAIT_S", 0)
    monkeypatch.setattr(endpoints, "EXPORT_POLL_S", 0.01)
    return lambda: list(issued.alpha.carrier.own_chain.settlement.glob("export-*"))


def test_a_download_begins_before_its_file_is_complete(issued, exports, check, monkeypatch, tmp_path):
    def write_with_pause(file, *arguments, **options):
        def write(data):
            size = file.write(data)
            file.flush()
            wait_until("the download has begun", lambda: target.exists() and target.stat().st_size)
            return size

        write_statement(SimpleNamespace(write=write, flush=file.flush), *arguments, **options)

    target, write_statement = tmp_path / "statement.zip", page_service.write_proven_statement
    monkeypatch.setattr(page_service, "write_proven_statement", write_with_pause)
    issued.alpha.command("statement", "export", "beta", kit.DAYS[1], target)
    assert "All prices match" in check(target.read_bytes())
    calls = kit.get(issued.alpha, f"{SECOND}/calls")
    monkeypatch.setattr(endpoints, "EXPORT_WAIT_S", WAIT_S)
    assert calls == kit.get(issued.alpha, f"{SECOND}/calls")
    assert exports() == []


def test_a_disk_that_fills_during_a_download_leaves_no_file_on_either_side(issued, exports, monkeypatch, tmp_path):
    def fill_disk(file, *_, **__):
        file.write(bytes(2**20))
        wait_until("the download has begun", lambda: target.exists() and target.stat().st_size)
        raise OSError(errno.ENOSPC, "No space left on device")

    target = tmp_path / "statement.zip"
    monkeypatch.setattr(page_service, "write_proven_statement", fill_disk)
    with capture_logs() as logs, pytest.raises(AssertionError, match="the response was incomplete"):
        issued.alpha.command("statement", "export", "beta", kit.DAYS[1], target)
    assert [
        "the disk is full" in entry["error"] for entry in logs if entry["event"] == "statement download interrupted"
    ] == [True]
    assert not target.exists()
    wait_until("the service has deleted its file", lambda: not exports())


def test_a_cancelled_download_stops_its_writer(issued, exports, monkeypatch):
    def write_slowly(file, *_, **__):
        with pytest.raises(LedgerError, match="cancelled"):
            wait_until("writing fails", lambda: not file.write(bytes(2**16)))
        stopped.set()

    stopped, carrier = Event(), issued.alpha.carrier
    monkeypatch.setattr(page_service, "write_proven_statement", write_slowly)
    url = f"{carrier.own_chain.api_url}/v1/settlement{SECOND}/proof"
    request = Request(url, headers={"Authorization": f"Bearer {carrier.read_admin_token()}"})
    with build_opener(ProxyHandler({})).open(request, timeout=WAIT_S) as response:
        assert response.read(1)
    assert stopped.wait(WAIT_S)
    assert exports() == []


def test_earlier_statements_confirm_the_issuer_and_show_corrections(issued, check, tmp_path):
    first, second, third = issued.statements
    (genesis := tmp_path / "genesis.json").write_bytes(unzip(first)["genesis.json"])
    assert "identity is not verified" not in check(second, "--genesis", genesis)
    output = check(third, earlier=[second, first])
    assert "without a rate): alpha charges -0.6000 EUR" in output
    assert "should credit: 1" in output
    assert f"covers {kit.DAYS[2]} to {kit.DAYS[2]}" in output
    genesis.write_bytes(unzip(forgeries.RELEASED.read_bytes())["genesis.json"])
    assert "another chain" in check(second, "--genesis", genesis, status=1)


def test_every_forgery_fails(issued, check):
    assert check(signed(unzip(issued.statements[1]), issued.key)).startswith("OK")
    for name, data, reason, earlier in forgeries.all_forgeries(issued.statements, issued.key):
        assert re.match(f"NOT OK: .*{reason}", check(data, earlier=earlier, status=1)), name


def test_statement_with_receipts_still_verifies(check):
    assert "0.88 EUR in favour of alpha" in check(forgeries.FORMAT_2.read_bytes(), "--signed-only")


def test_statement_shows_no_transaction_or_block(issued):
    files = unzip(issued.statements[1]) | {"cdrs": kit.get(issued.alpha, f"{SECOND}/cdrs")}
    places = [row["record_ours"] for row in rows_of(kit.get(issued.alpha, f"{SECOND}/calls")) if row["record_ours"]]
    assert [name for name, data in files.items() for place in places if place[:64].encode() in data] == []
    assert json.loads(files["proof.jsonl"]).keys() == {"records"}
    ids = {sha256(place.encode()).hexdigest()[:32] for place in places}
    assert {record[0] for record in forgeries.records_of(files)} == ids


@pytest.mark.parametrize("accounts", [1, 2, 3, 200])
def test_path_to_a_daily_stamp_hides_the_number_of_accounts(accounts):
    roots = [sha256(bytes([number])).digest() for number in range(accounts)]
    stamped, paths = join_accounts(roots)
    assert {(follow_path(root, path), len(set(path))) for root, path in zip(roots, paths, strict=True)} == {
        (stamped, 16)
    }
    assert set(roots).isdisjoint(node for path in paths for node in path)


def test_unsigned_statement_has_no_verdict_and_shows_no_amount(issued, check, tmp_path):
    for data in forgeries.RELEASED.read_bytes(), forgeries.downgraded(forgeries.FORMAT_2.read_bytes()):
        output = check(data, "--json", tmp_path / "report.json", status=2)
        report = json.loads((tmp_path / "report.json").read_text())
        assert (report["ok"], report["totals"]) == (False, [])
        assert (output.startswith("AMOUNT NOT PROVEN"), "OK" in output, "EUR" in output) == (True, False, False)
        assert "not signed" in check(data, "--signed-only", status=1)


def test_the_verdict_names_the_statement_and_its_issuer_as_the_pdf_does(issued, check):
    data = kit.get(issued.alpha, f"{SECOND}/proof?{urlencode({'ours': 'Alpha Télécom\nParis'})}")
    pdf = text_of(unzip(data)["statement.pdf"])
    assert all(text in pdf for text in ("statement beta-0002", "From Alpha Télécom"))
    assert all(text in check(data) for text in ("statement beta-0002", "signed by Alpha Télécom (alpha)"))


def test_cdr_export_compares_with_the_customers_own_file(issued, tmp_path):
    exported = kit.get(issued.alpha, f"{SECOND}/cdrs")
    rows = rows_of(exported)
    assert {(row["call_id"], row["caller"], row["called"], row["charge"]) for row in rows} == {
        ("'=call-31", "+33199001234", f"+{kit.MOBILE}", "0.0840"),
        ("'=call-50", "+33199001234", f"+{kit.LONDON}", "0.1000"),
        ("'=call-100", "+33199001234", f"+{kit.LONDON}", "0.1000"),
        ("'=call-200", "+33199001234", f"+{kit.LONDON}", "0.6000"),
    }
    (outgoing,) = rows_of(kit.get(issued.alpha, f"{SECOND}/cdrs?direction=outgoing"))
    assert outgoing["called"] == f"+{kit.NEW_YORK}"
    assert kit.get(issued.alpha, f"{SECOND}..{kit.DAYS[2]}/cdrs") == exported
    own = [("00:51:42", kit.MOBILE, 31), ("02:46:42", kit.LONDON, 100), ("05:33:22", kit.LONDON, 200)]
    lines = [f"{kit.DAYS[1]} {time},+33199001234,+{called},{seconds}\n" for time, called, seconds in own]
    lines.append(f"{kit.DAYS[2]} 00:00:01,+33199001234,+{kit.LONDON},50\n")
    (tmp_path / "ours.csv").write_text("".join(["answer,src,dst,billsec\n", *lines]))
    (tmp_path / "theirs.csv").write_bytes(exported)
    result = CliRunner().invoke(ledgerctl.app, f"compare --ours {tmp_path}/ours.csv --theirs {tmp_path}/theirs.csv")
    assert re.search(r"(?s)every call matches.*charged in their file +0.88", result.output), result.output
    assert result.exit_code == 0, result.output


def test_cdr_export_needs_the_private_role_and_is_logged(issued, monkeypatch):
    def new_token(name, *roles):
        token = re.search(r"lt_\S+", issued.alpha.command("token", "new", name, *(f"--role={r}" for r in roles)))[0]
        return until(lambda: issued.alpha.request("GET", f"{kit.PATH}/session", token=token)) and token

    with capture_logs() as events:
        kit.get(issued.alpha, f"{SECOND}/cdrs", new_token("support", "settle-read", "private"))
        with pytest.raises(HTTPError, match="403"):
            kit.get(issued.alpha, f"{SECOND}/cdrs", new_token("clerk", "settle"))
    exports = [(event["token"], event["partner"]) for event in events if event["event"] == "numbers exported"]
    assert exports == [("support", "beta")]
    monkeypatch.setattr("ledgerd.carrier.billing.statements.files.cdr_export.EXPORT_CALLS_MAX", 3)
    with pytest.raises(RefusedError, match="too many calls"):
        issued.alpha.request("GET", f"{kit.PATH}{SECOND}/cdrs")


def test_exports_claim_no_records_of_the_partner(issued):
    rows = rows_of(kit.get(issued.alpha, f"{SECOND}/calls"))
    workbook = kit.get(issued.alpha, f"/workbook?partner=beta&period={kit.DAYS[1]}")
    for sheet in "Balance", "Statement":
        columns, *cells = (
            CalamineWorkbook.from_filelike(io.BytesIO(workbook))
            .get_sheet_by_name(sheet, load_merged_cells=False)
            .to_python()
        )
        rows += [dict(zip(columns, row, strict=True)) for row in cells]
    filled = {column for row in rows for column, cell in row.items() if cell != ""}
    assert filled >= {"price_ours", "amount_ours", "by your records"}
    assert [column for column in filled if re.search("theirs|partner's|outcome", column)] == []


@pytest.mark.system("openssl")
def test_authority_vouches_for_records_and_statements_after_an_outage(issued, check, tmp_path, monkeypatch):
    alpha, trust = issued.alpha, f"--timestamp-ca={tmp_path}/root.pem"
    monkeypatch.setattr("ledgerd.carrier.billing.statements.files.timestamping.RETRY_DELAY_MS", 0)
    monkeypatch.setattr("ledgerd.carrier.billing.statements.files.timestamping.FAILURES_FOR_TASK", 1)
    with running_authority(tmp_path) as authority:
        authority.fault = 503, b""
        restart(alpha, timestamp_url=authority.url)
        until(lambda: "stamp" in [task["kind"] for task in alpha.request("GET", "/v1/chains")["tasks"]])
        kit.send(alpha, 4, 10)
        assert "own claim" in check(kit.close(alpha, 4, "0.02"), trust, earlier=issued.statements)
        authority.fault = None
        until(lambda: "statement.tsr" in unzip(kit.download(alpha, 4)))
        first, second = kit.download(alpha, 0), kit.download(alpha, 1)
        until(lambda: not alpha.request("GET", "/v1/chains")["tasks"])
        restart(alpha, timestamp_url="")
    files, output = unzip(second), check(second, trust, earlier=issued.statements[:1])
    assert max(map(len, authority.queries)) < 80
    assert any(sha256(files["statement.json"]).digest() in query for query in authority.queries)
    assert ("confirms that the statement existed" in output, "own claim" in output) == (True, False)
    assert 191 <= int(re.search(r"within (\d+) h of their start: 5 of 5", output)[1]) <= 218
    assert ("daily time stamp: 5" in output, "No verified time stamp" in output) == (True, False)
    assert "own claim" in check(second)
    assert "has not rewritten these records" in check(second)
    check_stamped_checkpoint(alpha, tmp_path)
    assert "trusted authority" in check(second, f"--timestamp-ca={tmp_path}/other.pem", status=1)
    assert "statement.tsr" in check(signed(files, issued.key, closed_utc="2020-01-01 00:00:00"), trust, status=1)
    for name in "statement.json", "statement.tsr":
        (tmp_path / name).write_bytes(files[name])
    assert b"OK" in openssl(tmp_path, "ts -verify -data statement.json -in statement.tsr -CAfile root.pem")
    check_daily_stamp(
        forgeries.without(files, "statement.tsr"), unzip(first), issued.key, partial(check, status=1), trust
    )
    assert "5 of 5" in check(signed(forgeries.without(files, "statement.tsr"), issued.key), trust)
    for name, data, reason, _ in forgeries.changed_members(second):
        assert ".tsr" not in name or reason in check(data, status=1)


def check_daily_stamp(files, other, key, refuse, trust):
    stamped = json.loads(files["proof.jsonl"].splitlines()[0])["stamped"]
    name = f"records-{stamped['day']}.tsr"
    assert name in refuse(signed(files | {name: other["statement.tsr"]}, key), trust)
    unrelated = files["proof.jsonl"].replace(stamped["path"][1].encode(), base64.b64encode(bytes(32)))
    assert name in refuse(signed(files | {"proof.jsonl": unrelated}, key), trust)
    rerouted = files["proof.jsonl"].replace(b'"premium"', b'"basic"')
    assert "not those that were time-stamped" in refuse(signed(files | {"proof.jsonl": rerouted}, key), trust)


def check_stamped_checkpoint(alpha, folder):
    file = min((alpha.carrier.own_chain.settlement / "time-stamps").iterdir())
    stamp = json.loads(file.read_bytes())
    digest, records, response = (base64.b64decode(stamp[name]) for name in ("digest", "records", "response"))
    (folder / "day").write_bytes(sha256(b"\1" + b"".join(sorted([digest, records]))).digest())
    (folder / "day.tsr").write_bytes(response)
    assert b"OK" in openssl(folder, "ts -verify -data day -in day.tsr -CAfile root.pem")
    alpha.stop()
    audit = ["carrier", alpha.carrier.path, "--evidence", file, "--timestamp-ca", folder / "root.pem"]
    result = CliRunner().invoke(verify.app, list(map(str, audit)))
    alpha.start()
    assert (result.exit_code, "as they were at" in result.output) == (0, True), result.output


def restart(alpha, **settlement):
    alpha.stop()
    settings = tomlkit.parse(alpha.carrier.settings_file.read_text())
    settings["settlement"].update(settlement)
    alpha.carrier.settings_file.write_text(tomlkit.dumps(settings))
    alpha.carrier = Carrier.open(alpha.carrier.path)
    alpha.start()


@pytest.mark.system("openssl")
def test_wrong_responses_of_an_authority_are_refused(tmp_path):
    with pytest.raises(ConfigError, match="invalid URL"):
        TimestampAuthority("no address", "timestamp_url")
    with running_authority(tmp_path) as server:
        authority = TimestampAuthority(server.url, "timestamp_url")
        replayed = authority.stamp(b"message")
        (tmp_path / "tsa.cnf").write_text((tmp_path / "tsa.cnf").read_text().replace("ts = sha256", "ts = sha512"))
        for server.fault, reason in (None, "refused"), ((200, b"<html>"), "invalid"), ((200, replayed), "nonce"):
            with pytest.raises(LedgerError, match=reason):
                authority.stamp(b"message")


def test_closed_statement_survives_new_rates_erasure_rebuild_and_a_new_key(issued, check, tmp_path):
    alpha = issued.alpha
    kit.download(alpha, 1)
    kit.change_rates(alpha, 1, "0.09")
    alpha.command("rates", "undo", "beta", "4")
    alpha.command("erase", f"+{kit.MOBILE}", "--reason", "request")
    kit.rotate_key(alpha)
    data, before = kit.download(alpha, 1), unzip(issued.statements[1])
    changed = {name for name, contents in before.items() if unzip(data)[name] != contents}
    assert changed - {"proof.jsonl"} == {"manifest.json", "manifest.sig"}
    assert sorted(forgeries.records_of(unzip(data))) == sorted(forgeries.records_of(before))
    assert not json.loads(unzip(data)["manifest.json"])["key_receipt"]
    (genesis := tmp_path / "genesis.json").write_bytes(before["genesis.json"])
    assert "0.88 EUR" in check(data, "--genesis", genesis)
    assert check(issued.statements[2], earlier=[data]).startswith("OK")
    for key in issued.key, PrivateKey.generate():
        assert "does not belong" in check(signed(unzip(data), key), status=1)
    assert {row["called"] for row in rows_of(kit.get(alpha, f"{SECOND}/cdrs"))} == {"", f"+{kit.LONDON}"}
