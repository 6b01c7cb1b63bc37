"""Partners that do not run ledgerd, through the real service: each call is on exactly one statement, at its price."""

import base64
import csv
import io
import shutil
from collections import Counter
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from zipfile import ZipFile
from zoneinfo import ZoneInfo

import msgspec
import pytest
from typer.testing import CliRunner

from ledgerd.carrier.service.own_chain import RECORD_WINDOW_MS
from ledgerd.cli import ledgerctl
from ledgerd.cli.verify import verify
from ledgerd.doctor.findings import Level
from ledgerd.doctor.service_findings import examine_service
from tests.integration.documented_commands import blocks_of, logical_lines
from tests.integration.service.billing_model import Call
from tests.integration.service.whole_way_kit import (
    INTERVALS,
    PARAMETERS,
    RefusedError,
    Service,
    TwoServices,
    cents_from_alpha,
    until,
    until_equal,
)
from tests.kits.waiting import WAIT_S

DAYS = [datetime.now(UTC).date() - timedelta(ago) for ago in range(9, 2, -1)]
ZONE = "Asia/Tokyo"
BETA, GAMMA = "192.0.2.1", "198.51.100.1"


def at(day, hours, zone=ZONE):
    return datetime.combine(DAYS[day], time(), ZoneInfo(zone)).timestamp() + 3_600 * hours


def deck(cents):
    """Return a deck with a rate in cents per second."""
    return f"prefix,destination,rate,increment,currency\n44,UK,{0.6 * cents:.2f},1/1,EUR\n"


def upload(cents):
    return {"name": "rates.csv", "data": base64.b64encode(deck(cents).encode()).decode()}


def call(sender, start_s, seconds):
    return Call(f"call-{seconds}", sender, start_s, seconds, "442079460100")


@pytest.fixture(autouse=True)
def _fast_chains(monkeypatch):
    for name, value in INTERVALS.items():
        monkeypatch.setattr(name, value)
    parameters = msgspec.structs.replace(
        PARAMETERS, heartbeat_slots=20, epoch_slots=30, record_window_ms=RECORD_WINDOW_MS
    )
    monkeypatch.setattr("ledgerd.carrier.service.own_chain.PARAMETERS", parameters)


class OwnAccount:
    def __init__(self, service, partner):
        self.service, self.partner, self.path = service, partner, f"/chains/{partner}-own/v1/settlement"

    def read(self):
        return self.service.request("GET", f"{self.path}/accounts")["accounts"][0]

    def total(self):
        """Return in cents what alpha pays; None while calls are being read."""
        account = self.read()
        if any(gap["kind"] == "unread" for gap in account["gaps"]):
            return None
        lines = [
            {"amount": line["amount"], "pays": self.partner if line["charged_by"] == "alpha" else "alpha"}
            for line in account["adjustments"]
        ]
        return cents_from_alpha([*lines, *(each for period in account["periods"] for each in period["payments"])])

    def close(self, first, last):
        """Close some days, and return the statement's file."""
        period = f"{DAYS[first]}..{DAYS[last]}" if first < last else str(DAYS[first])
        path = f"{self.path}/statements/{self.partner}/{period}"
        until(lambda: not self.service.request("GET", path)["obstacles"])
        self.service.request(
            "POST", f"{self.path}/balances", {"partner": self.partner, "period": period, "step": "send"}
        )
        review = self.service.request("GET", path)
        assert (review["state"], review["is_own_records"]) == ("agreed", True)
        assert [(each["member"], each["step"], each["actor"]) for each in review["signatures"]] == [
            ("alpha", "close", "admin")
        ]
        file = self.service.inbox.parent / f"{self.partner}-{first}.zip"
        type_documented(self.service, "The statement", {"beta": self.partner, "2027-01": period, "statement.zip": file})
        rows = [{"pays": "alpha" * (row["charged_by"] != "alpha"), "amount": row["price"]} for row in rows_of(file)]
        assert cents_from_alpha(rows) == cents_from_alpha(review["payments"])
        return file


def type_documented(service, section, values):
    """Run the commands of a section of the manual, with our values for its names, days and files."""
    blocks = [
        each for page in ("own-records", "own-statements", "rates") for each in blocks_of(f"docs/settle/{page}.md")
    ]
    (block,) = (each for each in blocks if each.section == section)
    for line in logical_lines(block.commands):
        program, *arguments = (str(values.get(word, word)) for word in line.split())
        if program == "ledgerctl":
            service.command(*arguments)
        else:
            assert (program, CliRunner().invoke(verify.app, arguments).exit_code) == ("ledger-verify", 0)


def transit_routes(service, day):
    path = f"/v1/traffic?first_day={day - timedelta(1)}&last_day={day}&by=customer,supplier"
    groups = [group for group in service.request("GET", path)["groups"] if all(group["key"].values())]
    names = "answered", "seconds", "revenue", "cost", "margin"
    return [(group["key"]["customer"], group["key"]["supplier"], *(group[name] for name in names)) for group in groups]


def settle_output(service, line):
    result = CliRunner().invoke(ledgerctl.app, f"{line} --home {service.carrier.path}", catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.stdout


def check(file):
    return CliRunner().invoke(verify.app, ["statement", str(file)])


def rows_of(file, name="calls.csv"):
    with ZipFile(file) as archive:
        return list(csv.DictReader(io.StringIO(archive.read(name).decode())))


def billed(file):
    """Return the cents of each call on a statement, by its duration, which is unique."""
    return {int(row["seconds"]): Decimal(row["price"]) * 100 for row in rows_of(file) if row["record"]}


def altered(file, name, old, new):
    copy = file.with_suffix(".altered")
    with ZipFile(file) as source, ZipFile(copy, "w") as target:
        assert old in source.read(name)
        for each in source.namelist():
            target.writestr(each, source.read(each).replace(old, new, 1) if each == name else source.read(each))
    return copy


def check_overview(alpha):
    """The overview has what the routes of the chains have, and soon has it without being asked to read it."""

    def expected():
        views = {}
        for name in ("beta-own", "gamma-own"):
            paths = (f"/chains/{name}/v1/settlement/{view}" for view in ("accounts", "disputes", "agreements"))
            fields = {key: value for path in paths for key, value in alpha.request("GET", path).items()}
            views[name] = {key: fields[key] for key in ("accounts", "problems", "disputes", "partners")}
        return views

    until(lambda: alpha.request("GET", "/v1/overview?previous=true")["chains"] == expected())
    previous = alpha.request("GET", "/v1/overview?previous=true")
    current = until(lambda: (found := alpha.request("GET", "/v1/overview"))["is_current"] and found)
    assert (previous["is_current"], current["chains"], current["chain_errors"]) == (False, expected(), {})
    assert current["money"]["totals"] == alpha.request("GET", "/v1/money")["totals"] != []
    assert current["reconciliation"] == alpha.request("GET", "/v1/reconciliation")


def add_partners_after_their_calls(alpha, beta, gamma, folder):
    transit = alpha.cdr(call("beta", at(0, 12), 100), BETA, dst_ip=GAMMA)
    held = [call("beta", at(0, 0.5), 11), call("beta", at(1, 0.5), 13), call("beta", at(2, 1), 17)]
    alpha.send([transit, *(alpha.cdr(each, BETA) for each in held)])
    until(lambda: "unassigned" in alpha.outcomes())
    # The supplier comes first, so the transit call has been recorded before its customer is known.
    (folder / "gamma.csv").write_text(deck(1))
    alpha.command("partner", "add", "gamma", "--trunk", GAMMA, "--their-prices", folder / "gamma.csv")
    until_equal(gamma.total, 100)
    request = {"partner": "beta", "trunks": [BETA], "prices": upload(2), "terms": {"billing_timezone": ZONE}}
    alpha.request("POST", "/v1/partners", request | {"payment_days": 14})
    until_equal(beta.total, -2 * 141)
    until_equal(alpha.outcomes, {"in_account": (5, 241)})
    until_equal(lambda: transit_routes(alpha, DAYS[0]), [("beta", "gamma", 1, 100, "2.00", "1.00", "1.00")])
    assert (beta.read()["is_own_records"], beta.read()["payment_days"]) == (True, 14)
    with pytest.raises(RefusedError, match="already an account"):
        alpha.request("POST", "/v1/partners", request)


def close_and_pay_first_day(alpha, beta):
    """Return the statement's file."""
    first = beta.close(0, 0)
    assert billed(first) == {11: 22, 100: 200}
    for command in ("account", "statement review", "statement show"):
        shown = settle_output(alpha, f"{command} beta {DAYS[0]}").lower()
        assert ("2.22 eur" in shown, "their" in shown, "agreed" in shown) == (True, False, False), shown
    (debt,) = until(lambda: alpha.request("GET", "/v1/payments")["periods"])
    assert (debt["outstanding"], debt["due_date"]) == ("2.22", str(DAYS[0] + timedelta(14)))
    payment = {"partner": "beta", "period": debt["period"], "date": str(DAYS[5]), "reference": "1", "amount": "2"}
    alpha.request("POST", "/v1/payments", payment)
    assert [list(row.values()) for row in rows_of(first, "destinations.csv")] == [
        ["alpha", "EUR", "UK", "2", "111", "2.2200"]
    ]
    for name, old, new in (
        ("calls.csv", b",11,", b",12,"),
        ("destinations.csv", b"2.2200", b"2.3200"),
        ("proof.jsonl", b",11000]", b",12000]"),
    ):
        assert "NOT OK" in check(altered(first, name, old, new)).output
    return first


def change_rates_and_bill_late_call(alpha, beta):
    """Return in cents what alpha pays beta."""
    # A deck for the other direction, with an earlier day, keeps the rates that were scheduled before.
    alpha.request("POST", "/v1/partners/beta/rates", {"first_day": str(DAYS[2]), "prices": upload(3)})
    alpha.request("POST", "/v1/partners/beta/rates", {"first_day": str(DAYS[1]), "their_prices": upload(5)})
    alpha.send([alpha.cdr(each, BETA) for each in (call("beta", at(0, 23), 19), call("alpha", at(2, 2), 23))])
    total = 5 * 23 - 2 * (11 + 100 + 13 + 19) - 3 * 17
    until_equal(beta.total, total)
    assert billed(beta.close(1, 2)) == {13: 26, 17: 51, 19: 38, 23: 115}
    return total


def move_call_to_beta(alpha, beta, gamma, total):
    # A call on a trunk that turns out to be beta's moves to its account.
    alpha.send([alpha.cdr(call("alpha", at(3, 12), 29), "198.51.100.2")])
    alpha.request("PUT", "/v1/trunks/gamma", {"trunks": [{"field": "address", "value": "198.51.100.0/24"}]})
    until_equal(gamma.total, 129)
    alpha.request("PUT", "/v1/trunks/gamma", {"trunks": [{"field": "address", "value": GAMMA}]})
    alpha.command("trunks", "add", "beta", "198.51.100.2")
    reroute = {"partner": "gamma", "period": str(DAYS[3]), "reason": "wrong trunk"}
    assert until(lambda: alpha.request("POST", f"{gamma.path}/corrections/reroute", reroute))["passed_on"] == 1
    until_equal(gamma.total, 100)
    until_equal(beta.total, total + 5 * 29)


def check_rebuilt_accounts(alpha, beta, gamma):
    before = beta.read()
    alpha.rebuild()
    until_equal(beta.read, before)
    until_equal(gamma.total, 100)
    owed = {"receivable": "0.22", "payable": "0.00"}
    until_equal(lambda: [each["unpaid"] for each in alpha.request("GET", "/v1/money")["totals"]], [owed])


def check_named_days(alpha, first, folder):
    again = folder / "again.zip"
    with pytest.MonkeyPatch.context() as patch:
        # One o'clock in Tokyo is still the day before in UTC, in which gamma's account is kept.
        patch.setattr("ledgerd.cli.common.day_names.now_ms", lambda: int(at(1, 1)) * 1000)
        alpha.command("statement", "export", "beta", "yesterday", again)
        for partner, day in (("beta", "yesterday"), ("gamma", "today")):
            for command in ("account", "statement review"):
                line = f"{command} {partner} {day} --json --home {alpha.carrier.path}"
                shown = CliRunner().invoke(ledgerctl.app, line, catch_exceptions=False).stdout
                assert msgspec.json.decode(shown)["first_day"] == str(DAYS[0])
    assert rows_of(again) == rows_of(first)


def check_doctor(alpha):
    def problems():
        findings = [each for each in examine_service(alpha.carrier, timeout_s=WAIT_S) if each.level is not Level.OK]
        return [each for each in findings if each.level is Level.BAD or each.about.startswith("chain")]

    # A busy machine misses some of these short slots, which the doctor reports until the next epoch.
    until_equal(problems, [])


def erase_and_restore(alpha, folder):
    alpha.command("erase", "+442079460100", "--reason", "request")
    alpha.stop()
    for words in (["backup", alpha.carrier.path, folder / "backup"], ["restore", folder / "backup"]):
        result = CliRunner().invoke(ledgerctl.app, list(map(str, words)))
        assert result.exit_code == 0, result.output
        if words[0] == "backup":
            shutil.rmtree(alpha.carrier.path)
    alpha.command("books", "confirm", "--yes")
    alpha.start()


def test_accounts_without_a_partner_chain_bill_each_call_once(tmp_path, monkeypatch):
    for name in ("FIRST_READING_S", "REFRESH_S"):
        monkeypatch.setattr(f"ledgerd.carrier.assurance.overview.{name}", 1)
    alpha = Service(tmp_path, "alpha")
    beta, gamma = OwnAccount(alpha, "beta"), OwnAccount(alpha, "gamma")
    alpha.start()
    try:
        add_partners_after_their_calls(alpha, beta, gamma, tmp_path)
        first = close_and_pay_first_day(alpha, beta)
        total = change_rates_and_bill_late_call(alpha, beta)
        move_call_to_beta(alpha, beta, gamma, total)
        check_overview(alpha)
        check_rebuilt_accounts(alpha, beta, gamma)
        check_named_days(alpha, first, tmp_path)
        check_doctor(alpha)
        erase_and_restore(alpha, tmp_path)
        alpha.send([alpha.cdr(Call("new", "beta", at(0, 9), 31, "442079460177"), BETA)])
        until_equal(beta.total, total + 5 * 29 - 2 * 31)
        assert billed(beta.close(3, 3)) == {29: 145, 31: 62}
    finally:
        alpha.stop()


def test_account_continues_on_a_private_chain_without_billing_a_call_twice(tmp_path, monkeypatch):
    start_s, calls = at(3, 0, "America/New_York"), []

    def send(*new):
        calls.extend(new)
        for one in two.both:
            one.send([one.cdr(each, BETA) for each in new])

    def alpha_pays(cents, is_later):
        chosen = [each for each in calls if (each.start_s >= start_s) == is_later]
        return sum(cents * each.seconds * (1 if each.sender == "alpha" else -1) for each in chosen)

    with TwoServices(tmp_path, monkeypatch) as two:
        alpha, own = two.alpha, OwnAccount(two.alpha, "beta")
        terms = {"billing_timezone": ZONE}
        request = {"partner": "beta", "trunks": [BETA], "prices": upload(2), "their_prices": upload(2), "terms": terms}
        alpha.request("POST", "/v1/partners", request)
        two.beta.set_trunks([{"field": "address", "value": BETA}])
        send(call("beta", at(0, 5), 11), call("alpha", at(2, 20), 13))
        until_equal(own.total, alpha_pays(2, is_later=False))
        files = [own.close(0, 1)]

        with pytest.raises(RefusedError, match="would bill again"):
            two.agree(deck(7), first_day=str(DAYS[2]))
        today = str(datetime.now(UTC).date())
        (with_beta,) = alpha.settlement("/agreements")["partners"]
        assert with_beta["held_since"] > today, "by default, an offer starts after the calls that are in the account"
        send(call("beta", at(2, 22), 17))
        until_equal(own.total, alpha_pays(2, is_later=False))

        two.agree(deck(7), first_day=str(DAYS[3]), billing_timezone="America/New_York")
        send(call("beta", start_s - 1, 19), call("beta", start_s, 23), call("alpha", at(5, 1), 29))
        until_equal(alpha.total, alpha_pays(7, is_later=True))
        with pytest.raises(RefusedError, match="there is an agreement"):
            alpha.request("POST", "/v1/partners/beta/resume", {})
        alpha.rebuild()
        send(call("beta", at(0, 6), 31), call("alpha", start_s - 3_600, 37), call("beta", start_s + 60, 41))
        alpha.send([alpha.cdr(each, BETA) for each in calls])
        size = len(calls), sum(each.seconds for each in calls)
        until_equal(alpha.outcomes, {"in_account": size, "duplicates": size})
        until_equal(own.total, alpha_pays(2, is_later=False))
        files.append(own.close(2, 3))
        listed = Counter(seconds for file in files for seconds in billed(file))
        assert listed == Counter(each.seconds for each in calls if each.start_s < start_s)
        assert two.settle(alpha, f"{DAYS[3]}..{DAYS[5]}") == alpha_pays(7, is_later=True)


def test_documented_commands_add_a_partner_and_a_later_deck(tmp_path):
    alpha = Service(tmp_path, "alpha")
    ours, theirs = tmp_path / "ours.csv", tmp_path / "theirs.csv"
    ours.write_text(deck(2))
    theirs.write_text(deck(3))
    alpha.start()
    try:
        type_documented(alpha, "Add a partner", {"rates.csv": ours, "february.xlsx": theirs, "2027-02-01": DAYS[2]})
        later = {"changes.csv": ours, "premium.csv": ours, "2027-02-01": DAYS[2], "2027-02-08": DAYS[3]}
        type_documented(alpha, "Change the rates", later)
        partner = "203.0.113.7"
        incoming = alpha.cdr(call("beta", at(0, 12), 10), partner)
        outgoing = alpha.cdr(call("alpha", at(3, 12), 20), "10.0.0.1", dst_ip=partner)
        alpha.send([incoming, outgoing])
        until_equal(alpha.outcomes, {"in_account": (2, 30)})
        until_equal(OwnAccount(alpha, "beta").total, 3 * 20 - 2 * 10)
    finally:
        alpha.stop()


def test_a_repeated_call_is_billed_once_after_backdated_decks(tmp_path):
    alpha = Service(tmp_path, "alpha")
    beta, calls = OwnAccount(alpha, "beta"), [call("beta", at(day, 12), 10 + day) for day in (2, 4)]
    alpha.start()
    try:
        request = {"partner": "beta", "trunks": [BETA], "prices": upload(1), "terms": {"first_day": str(DAYS[2])}}
        alpha.request("POST", "/v1/partners", request)
        alpha.send([alpha.cdr(each, BETA) for each in calls])
        until_equal(beta.total, -(12 + 14))
        # Decks that begin between the calls, before the account, and between those two days. Later ones stay.
        for repeats, (first_day, cents, total) in enumerate(
            [(3, 2, 12 + 28), (0, 3, 12 + 28), (1, 4, 12 + 28), (2, 5, 5 * 12 + 28)], 1
        ):
            alpha.request(
                "POST", "/v1/partners/beta/rates", {"first_day": str(DAYS[first_day]), "prices": upload(cents)}
            )
            until_equal(beta.total, -total)
            alpha.send([alpha.cdr(each, BETA, from_tag=f"repeat-{repeats}") for each in calls])
            until_equal(alpha.outcomes, {"in_account": (2, 26), "duplicates": (2 * repeats, 26 * repeats)})
            until_equal(beta.total, -total)
    finally:
        alpha.stop()


def test_an_account_added_up_by_period_equals_that_by_day(tmp_path):
    alpha = Service(tmp_path, "alpha")
    beta, seconds = OwnAccount(alpha, "beta"), 0
    alpha.start()
    try:
        alpha.request("POST", "/v1/partners", {"partner": "beta", "trunks": [BETA], "prices": upload(1)})
        # Each round has calls in open and closed periods, and in an earlier month.
        for hour, closed in enumerate([(1, 2), (4, 4), None], 10):
            starts = [*(at(day, hour) for day in range(6)), at(0, hour) - 40 * 86_400, at(1, hour) - 40 * 86_400]
            calls = [call("beta", start, 10 * hour + index) for index, start in enumerate(starts)]
            alpha.send([alpha.cdr(each, BETA) for each in calls])
            seconds += sum(each.seconds for each in calls)
            until_equal(beta.total, -seconds)
            if closed:
                beta.close(*closed)
            until_equal(beta.read, msgspec.json.decode(settle_output(alpha, "account beta --json")))
    finally:
        alpha.stop()
