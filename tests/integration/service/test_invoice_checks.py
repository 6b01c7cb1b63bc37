"""From a supplier's uploaded file to the amount in doubt, through the real service."""

import base64
import io
import urllib.request
from datetime import UTC, datetime, time, timedelta
from zipfile import ZipFile
from zoneinfo import ZoneInfo

import pytest

from ledgerd.carrier.assurance.invoices import checking
from tests.integration.service.billing_model import Call
from tests.integration.service.lone_carrier_kit import lone_carrier
from tests.integration.service.whole_way_kit import RefusedError, until, until_equal
from tests.ledgerd.carrier.billing.statements.files.test_balance_pdf import text_of

DAYS = [datetime.now(UTC).date() - timedelta(ago) for ago in range(9, 4, -1)]
ZONE, BETA = "Asia/Tokyo", "192.0.2.1"
PATH = "/v1/chains/beta-own/invoice-checks"
BILLED = [(1, 0.5, 100), (1, 12, 200), (2, 0.5, 300), (2, 9, 400), (3, 23.5, 500)]
"""Day, local hour and seconds. A second costs one cent, and two from day 2 on."""
OTHERS = [(0, 23.5, 70), (4, 0.5, 90)]


def start_s(day, hour):
    return datetime.combine(DAYS[day], time(), ZoneInfo(ZONE)).timestamp() + 3_600 * hour


def number(seconds):
    return f"442079460{seconds:03}"


def upload(text):
    return {"name": "file.csv", "data": base64.b64encode(text.encode()).decode()}


def deck(rate):
    return upload(f"prefix,destination,rate,increment,currency\n44,United Kingdom,{rate},1/1,EUR\n")


def invoice(heading):
    return f"{heading}Destination,Calls,Minutes,Amount (EUR)\nUnited Kingdom,5,25.00,30.00\n"


def call_file():
    """Return the supplier's calls in local time, with a further one of 50 s."""
    rows = [
        f"{datetime.fromtimestamp(start_s(day, hour), ZoneInfo(ZONE)):%F %T},+{number(seconds)},{seconds}\n"
        for day, hour, seconds in [*BILLED, (3, 5, 50)]
    ]
    return "Start time,B number,Duration (s)\n" + "".join(rows)


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    with lone_carrier(tmp_path, monkeypatch) as service:
        partner = {
            "partner": "beta",
            "trunks": [BETA],
            "their_prices": deck("0.60"),
            "answers": {"rate_unit": "minute"},
        }
        service.request("POST", "/v1/partners", partner | {"terms": {"billing_timezone": ZONE}})
        rates = {"first_day": str(DAYS[2]), "their_prices": deck("1.20")}
        until(lambda: service.request("POST", "/v1/partners/beta/rates", rates))
        calls = [Call(f"c{s}", "alpha", start_s(day, hour), s, number(s)) for day, hour, s in BILLED + OTHERS]
        calls.append(Call("incoming", "beta", start_s(2, 3), 33, number(33)))
        service.send([service.cdr(call, BETA) for call in calls])
        until_equal(lambda: column(service, "running"), ["0.00", "29.50"])
        yield service


def column(service, name):
    return [amount for total in service.request("GET", "/v1/money")["totals"] for amount in total[name].values()]


def check(service, text, **more):
    return service.request("POST", PATH, {"partner": "beta", "file": upload(text), **more})


def figures(result):
    assert result["check"], result
    names = ("kind", "state", "first_day", "last_day", "amount_theirs", "amount_ours")
    return [result["check"][name] for name in names]


def test_uploaded_files_are_checked_against_the_account(alpha, monkeypatch):
    days = [str(DAYS[1]), str(DAYS[3])]
    calls = check(alpha, call_file())
    assert figures(calls) == ["calls", "disputed", *days, "28.00", "27.00"], calls
    assert column(alpha, "in_doubt") == ["1.00", "0.00"]

    stated = invoice(f"Billing period: {days[0]} to {days[1]}\n\n")
    alpha.request("PUT", "/v1/contacts/alpha", {"postal_address": "Alpha GmbH\nRing 1"})
    alpha.request("PUT", "/v1/contacts/beta", {"postal_address": "Łódź"})
    assert alpha.request("POST", "/v1/partners/beta/settings", {"title": "Beta Telekom"})["warnings"] == []
    found = check(alpha, stated)
    assert figures(found) == ["invoice", "disputed", *days, "30.00", "27.00"], found
    assert found["check"]["checked_by"] == "admin"
    assert column(alpha, "in_doubt") == ["3.00", "0.00"]

    unclear = check(alpha, invoice(""))
    assert (unclear["check"], "states no period" in unclear["outcome"]["refusal"]) == (None, True)
    assert column(alpha, "in_doubt") == ["3.00", "0.00"]

    earlier = check(alpha, invoice("Billing period: 2020-01-01 to 2020-01-31\n\n"), kind="invoice")["outcome"]
    assert "2020-01-01" in earlier["refusal"]
    foreign = check(alpha, stated.replace("United Kingdom", "Peru"), kind="invoice")["outcome"]
    assert "“Country of national numbers”" in foreign["findings"]["questions"][0]["text"]
    assert "country" in [control["field"] for control in foreign["controls"]]

    path, token = f"{PATH}/{found['check']['id']}", alpha.carrier.read_admin_token()
    request = urllib.request.Request(
        f"{alpha.carrier.api_url}{path}/package", headers={"Authorization": f"Bearer {token}"}
    )
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
        package = ZipFile(io.BytesIO(response.read()))
    assert number(300).encode() in package.read("calls.csv")
    assert text_of(package.read("letter.pdf")).splitlines()[:4] == ["Alpha GmbH", "Ring 1", "Beta Telekom", "Łódź"]
    stored = list(alpha.carrier.chains_path.glob("alpha-own/settlement/invoice-checks/*"))
    assert stored
    assert not any(b"442079460" in file.read_bytes() or b"calls.csv" in file.read_bytes() for file in stored)

    clerk = max(
        alpha.command("token", "new", "clerk", "--role", "settle").split(),
        key=lambda word: len(word) * ("/" not in word),
    )
    assert until(lambda: alpha.request("GET", path, token=clerk)) == {"check": found["check"], "outcome": None}
    for method, address in (("GET", f"{path}/package"), ("POST", PATH)):
        with pytest.raises(RefusedError, match=r"^403"):
            alpha.request(method, address, token=clerk)

    report = alpha.request("POST", "/v1/erasure-requests", {"subject": f"+{number(300)}", "reason": "letter"})["report"]
    assert sum(each["invoice_checks"] for each in report["erased"]) >= 2
    assert alpha.request("GET", path)["outcome"] is None
    with pytest.raises(RefusedError, match=r"^404"):
        alpha.request("GET", f"{path}/package")
    again = check(alpha, invoice(""), kind="invoice", choices={"period": "..".join(days)})
    assert figures(again) == figures(found)
    assert column(alpha, "in_doubt") == ["3.00", "0.00"]

    assert alpha.request("POST", f"{PATH}/{again['check']['id']}/resolution", token=clerk)["resolved_by"] == "clerk"
    assert column(alpha, "in_doubt") == ["0.00", "0.00"]
    monkeypatch.setattr("ledgerd.carrier.assurance.invoices.routes.BODY_BYTES_MAX", 100)
    with pytest.raises(RefusedError, match=r"^413 .*Compress"):
        check(alpha, stated)


PERIOD = f"Billing period: {DAYS[1]} to {DAYS[3]}\n\n"


def only_question(result):
    assert (result["check"]["state"], result["check"]["has_package"]) == ("provisional", False)
    (question,) = result["outcome"]["findings"]["questions"]
    return question


def answered(service, text, answer):
    return check(service, text, choices=answer["choices"], answers=[answer["id"]])


def test_nothing_is_disputed_while_a_question_is_open(alpha):
    with_fee = invoice(PERIOD) + "Connection fee,,,5.00\n"
    confirm = only_question(check(alpha, with_fee))["answers"][0]
    assert column(alpha, "in_doubt") == ["0.00", "0.00"]
    assert answered(alpha, with_fee, confirm)["check"]["has_package"]

    # The fee is not asked about again, and the wrong total can be accepted.
    with_total = with_fee + "Amount due,,,99.00\n"
    question = only_question(check(alpha, with_total))
    assert "99.00" in question["text"]
    assert answered(alpha, with_total, question["answers"][0])["check"]["state"] == "disputed"

    too_early = check(alpha, invoice(""), choices={"period": f"{DAYS[0] - timedelta(30)}..{DAYS[3]}"})
    assert "too old" in only_question(too_early)["text"]

    # The supplier was right: a call of 3.00 is held, on a trunk for another product.
    alpha.send([alpha.cdr(Call("held", "alpha", start_s(3, 5), 50, number(50)), "192.0.2.2")])
    until(lambda: "unassigned" in alpha.outcomes())
    assert "unassigned trunks" in only_question(check(alpha, invoice(PERIOD)))["text"]
    gold = {
        "first_day": str(DAYS[0]),
        "product": "gold",
        "their_prices": deck("3.60"),
        "answers": {"rate_unit": "minute"},
    }
    alpha.request("POST", "/v1/partners/beta/rates", gold)
    alpha.command("trunks", "add", "beta", "gold", "--product", "gold", "--address", "192.0.2.2")
    until_equal(lambda: column(alpha, "running"), ["0.00", "32.50"])
    for text in (invoice(PERIOD), call_file()):
        assert figures(check(alpha, text))[1:] == ["clear", str(DAYS[1]), str(DAYS[3]), "30.00", "30.00"]


def test_a_guessed_increment_disputes_no_invoice(alpha):
    rates = {"first_day": str(DAYS[2]), "their_prices": upload("prefix,destination,rate\n44,United Kingdom,0.45\n")}
    alpha.request("POST", "/v1/partners/beta/rates", rates)
    # 300, 400 and 500 seconds are 21 whole minutes.
    text = f"Billing period: {DAYS[2]} to {DAYS[3]}\n\nDestination,Minutes,Amount (EUR)\nUnited Kingdom,21,9.45\n"
    _, per_minute = only_question(check(alpha, text))["answers"]
    assert f"again with {DAYS[2]} as its first day" in only_question(answered(alpha, text, per_minute))["text"]
    alpha.request("POST", "/v1/partners/beta/rates", rates)
    assert figures(check(alpha, text))[1:] == ["clear", str(DAYS[2]), str(DAYS[3]), "9.45", "9.45"]


@pytest.mark.parametrize(("day", "states"), [(3, ["provisional", "clear"]), (4, ["disputed", "disputed"])])
def test_a_call_that_arrives_during_a_check_causes_no_false_claim(alpha, monkeypatch, day, states):
    prepare = checking._prepare

    def prepare_before_a_call(*arguments, **options):
        monkeypatch.setattr(checking, "_prepare", prepare)
        prepared = prepare(*arguments, **options)
        alpha.send([alpha.cdr(Call("late", "alpha", start_s(day, 5), 50, number(50)), BETA)])
        until_equal(lambda: column(alpha, "running"), ["0.00", "30.50"])
        return prepared

    monkeypatch.setattr(checking, "_prepare", prepare_before_a_call)
    assert [check(alpha, call_file())["check"]["state"] for _ in states] == states


def test_sensitive_calls_affect_only_the_check_of_their_period(alpha):
    def send_sensitive(day, total):
        calls = [Call(f"s{day}{hour}", "alpha", start_s(day, hour), 60, number(hour)) for hour in (6, 7)]
        alpha.send([alpha.cdr(call, BETA, sensitive="1") for call in calls])
        until_equal(lambda: alpha.outcomes()["unpriced"], (1 + total, 33 + 60 * total))

    send_sensitive(4, total=2)
    for text in (invoice(PERIOD), call_file()):
        findings = check(alpha, text)["outcome"]["findings"]
        assert (findings["questions"], findings["has_package"]) == ([], True)
    send_sensitive(2, total=4)
    for text in (invoice(PERIOD), call_file()):
        assert check(alpha, text)["check"]["state"] == "provisional"
