"""Trunks through the real service: each side of a call is in the right account, or is a task with its amount."""

import shlex
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pytest

from tests.integration.documented_commands import blocks_of, logical_lines
from tests.integration.service.whole_way_kit import OWN_ADDRESS, RefusedError, Service, speed_up, until, until_equal

NOON = datetime.now(UTC).replace(hour=12, minute=0, second=0, microsecond=0) - timedelta(2)
BETA, GAMMA, UNKNOWN, FRENCH, DANISH = "192.0.2.20", "192.0.2.30", "192.0.2.21", "33612345678", "4532123456"


class Wholesaler(Service):
    """Sells to beta and buys from gamma. A call to France costs 1.00, to Denmark 0.50, and to Germany 0.10."""

    def __init__(self, folder):
        super().__init__(folder, "alpha")
        self.carrier.agent_config.write_text('region = "DE"\n')
        self.count = 0
        for name, factor in (("deck", 1), ("premium", 2)):
            rates = {"336,France mobile": 10, "45,Denmark": 5, "47,Norway": 1, "49,Germany": 1}
            rows = "".join(f"{code},{factor * cents / 100},1/1,EUR\n" for code, cents in rates.items())
            (folder / f"{name}.csv").write_text(f"prefix,destination,rate,increment,currency\n{rows}")
        self.command("partner", "add", "beta", "--prices", folder / "deck.csv")
        self.command("partner", "add", "gamma", "--their-prices", folder / "deck.csv")
        self.command(
            "partner",
            "rates",
            "gamma",
            "--product",
            "premium",
            "--from",
            NOON.date(),
            "--their-prices",
            folder / "premium.csv",
        )

    def call(self, to, sent="", *, source=BETA, target=GAMMA, **fields):
        self.count += 1
        start = NOON.timestamp() + 700 * self.count
        cdr = {
            "call_id": f"call-{self.count}",
            "from_tag": "a",
            "start_time": str(start),
            "end_time": str(start + 600),
            "sip_code": "200",
            "to": f"sip:{to}@example.com",
            "ruri": f"sip:{sent or to}@example.com",
            "src_ip": source,
            "dst_ip": target,
        }
        self.send([cdr | fields])

    def draft(self, partner):
        return self.request("GET", f"/chains/{partner}-own/v1/settlement/statements/{partner}/{NOON.date()}")

    def amounts(self):
        return [
            float(sum(Decimal(each["amount"]) for each in self.draft(name)["payments"])) for name in ("beta", "gamma")
        ]

    def tasks(self):
        items = self.request("GET", "/v1/reconciliation")["items"]
        return {item["kind"]: (item["size"]["calls"], item["worth"] and item["worth"]["amount"]) for item in items}

    def stopped_by(self, partner):
        return {each["kind"] for each in self.draft(partner)["obstacles"] if each["code"] == "missing"}

    def declare(self, name, **trunk):
        self.request("PUT", f"/v1/declared-trunks/{name}", trunk)


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    speed_up(monkeypatch)
    service = Wholesaler(tmp_path)
    service.start()
    until(service.amounts)
    yield service
    service.stop()


def test_side_without_a_trunk_is_a_task_until_its_trunk_is_declared(alpha):
    (block,) = (each for each in blocks_of("docs/operate/trunks.md") if each.section == "Declare a trunk")
    for line in logical_lines(block.commands):
        alpha.command(*shlex.split(line)[1:])
    alpha.call(f"770200{FRENCH}", f"9902{FRENCH}")
    alpha.call(f"55011{FRENCH}", f"9902{FRENCH}", source=UNKNOWN)
    alpha.call(f"770200{DANISH}", f"9901{DANISH}")
    until_equal(alpha.amounts, [1.5, 4])
    until_equal(alpha.tasks, {"no_customer": (1, "2.00"), "no_supplier": (1, "0.50")})
    assert (alpha.stopped_by("beta"), alpha.stopped_by("gamma")) == ({"no_customer"}, {"no_supplier"})

    incoming, outgoing = sorted(line for line in alpha.command("trunks", "propose").splitlines() if "ledgerctl" in line)
    assert incoming.endswith(f"--address {UNKNOWN} --tech-prefix 55 --number-format 011")
    for line, partner, shown in ((incoming, "beta", "France mobile 1.0000 EUR"), (outgoing, "gamma", f"+{DANISH}")):
        words = line.replace("NAME", f"{partner}-2").replace("PARTNER", partner).split()[1:]
        assert shown in alpha.command(*words, "--preview")
        alpha.command(*words)
    until_equal(alpha.amounts, [2.5, 4.5])
    until_equal(alpha.tasks, {})

    with pytest.raises(RefusedError, match="beta's trunk beta-in has the same conditions"):
        alpha.declare("copy", partner="gamma", address=[BETA], tech_prefix="7702")
    alpha.declare("by-port", partner="gamma", address=[BETA], port=5062)
    alpha.call(f"770200{FRENCH}", f"9901{FRENCH}", src_port="5062")
    until_equal(alpha.tasks, {"no_customer": (1, "1.00")})
    assert alpha.request("GET", "/v1/trunk-proposals")["ties"] == [["beta-in", "by-port"]]
    alpha.command("trunks", "remove", "gamma", "by-port")
    until_equal(alpha.amounts, [3.5, 5.5])


def test_number_with_two_prices_is_held_until_an_answer_or_the_traffic_settles_it(alpha):
    alpha.command("trunks", "assign", "beta", BETA)
    alpha.command("trunks", "assign", "gamma", GAMMA)
    alpha.call(DANISH, target=OWN_ADDRESS)
    alpha.call("4721234567", target=OWN_ADDRESS)
    alpha.call(DANISH, source=OWN_ADDRESS)
    until_equal(alpha.outcomes, {"number_format": (2, 1_200), "in_account": (1, 600)})
    assert (alpha.tasks(), alpha.stopped_by("beta")) == ({"number_format": (1, "0.50")}, {"number_format"})
    for digit in range(5):
        alpha.call(f"{FRENCH[:-1]}{digit}", source=OWN_ADDRESS)
    until_equal(alpha.amounts, [0.1, 5.5])

    (question,) = alpha.request("GET", "/v1/trunk-proposals")["questions"]
    readings = {each["number_format"]: each["amount"] for each in question["example"]["readings"]}
    assert readings == {"international": "0.5000", "national:DE": "0.1000"}
    alpha.declare(question["name"], **question["trunk"], number_format="national:DE")
    until_equal(alpha.amounts, [0.2, 5.5])
    alpha.stop()
    alpha.start()
    alpha.call(DANISH, source=OWN_ADDRESS)
    until_equal(alpha.amounts, [0.2, 6])


def test_misread_call_is_found_corrected_and_erased(alpha):
    def callees(number):
        found = alpha.request("POST", "/chains/gamma-own/agent/v1/records/find", {"number": number})
        return len(found["calls"])

    alpha.declare("gamma", partner="gamma", address=[GAMMA], number_format="national:DE")
    alpha.call(FRENCH, source=OWN_ADDRESS)
    alpha.call(f"0{DANISH}", source=OWN_ADDRESS)
    until_equal(alpha.amounts, [0, 0.2])
    assert [callees(number) for number in (f"+{FRENCH}", f"+49{FRENCH}", f"+{DANISH}")] == [1, 1, 0]

    alpha.declare("gamma", partner="gamma", address=[GAMMA], number_format="international", product="premium")
    correction = {"partner": "gamma", "period": str(NOON.date()), "reason": "Wrong number format"}
    path = "/chains/gamma-own/v1/settlement/corrections/reroute"
    assert until(lambda: alpha.request("POST", path, correction))["repriced"] == 2
    until_equal(alpha.amounts, [0, 2.2])
    with pytest.raises(RefusedError, match="do not change any call"):
        alpha.request("POST", path, correction)
    alpha.rebuild()
    until_equal(alpha.amounts, [0, 2.2])

    alpha.command("erase", f"+{FRENCH}", "--reason", "request", "--yes")
    assert [callees(number) for number in (f"+{FRENCH}", f"+49{FRENCH}", f"+49{DANISH}")] == [0, 0, 1]
