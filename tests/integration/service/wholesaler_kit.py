"""A German carrier with one customer and one supplier, which have rates but no trunks."""

from contextlib import contextmanager
from datetime import timedelta
from decimal import Decimal

from tests.integration.service.whole_way_kit import Service, speed_up, until
from tests.virtual.dates import first_noon

BETA, GAMMA, UNKNOWN, FRENCH, DANISH = "192.0.2.20", "192.0.2.30", "192.0.2.21", "33612345678", "4532123456"


def call_noon():
    """Return noon on the day of the calls."""
    return first_noon() - timedelta(2)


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
            "rates",
            "change",
            "gamma",
            "--product",
            "premium",
            "--from",
            call_noon().date(),
            "--their-prices",
            folder / "premium.csv",
        )

    def call(self, to, sent="", *, source=BETA, target=GAMMA, **fields):
        self.count += 1
        start = call_noon().timestamp() + 700 * self.count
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
        return self.request("GET", f"/chains/{partner}-own/v1/settlement/statements/{partner}/{call_noon().date()}")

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


@contextmanager
def running_wholesaler(folder, monkeypatch):
    speed_up(monkeypatch)
    service = Wholesaler(folder)
    service.start()
    try:
        until(service.amounts)
        yield service
    finally:
        service.stop()
