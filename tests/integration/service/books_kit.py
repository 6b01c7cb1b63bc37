"""A carrier with three partners that are billed daily, and two days of calls to close."""

from base64 import b64encode
from contextlib import contextmanager
from datetime import timedelta

from tests.integration.service.whole_way_kit import OWN_ADDRESS, Service, speed_up, until_equal
from tests.virtual.dates import first_noon

PARTNERS = {
    "beta": ("192.0.2.20", "--prices", "33,France,10,1/1,JPY", 665),
    "gamma": ("192.0.2.30", "--their-prices", "33,France,0.10,1/1,EUR", 6000),
    "delta": ("192.0.2.40", "--prices", "44,United Kingdom,0.10,1/1,EUR", 60),
}
"""Each day, beta owes 110.83 JPY before rounding, gamma is owed 10.00 EUR, and delta's call has no rate."""


def periods_before(began):
    """Return the two days with calls, and the last month, for a clock that began at this time."""
    first, second = (str(began.date() - timedelta(ago)) for ago in (3, 2))
    return first, second, f"{began.replace(day=1) - timedelta(1):%Y-%m}"


def _cdr(name, ago):
    address, option, _, seconds = PARTNERS[name]
    start = (first_noon() - timedelta(ago)).timestamp()
    source, target = (address, OWN_ADDRESS) if option == "--prices" else (OWN_ADDRESS, address)
    return {
        "call_id": f"{name}-{ago}",
        "from_tag": "a",
        "start_time": str(start),
        "end_time": str(start + seconds),
        "sip_code": "200",
        "to": "sip:+33612345678@example.com",
        "src_ip": source,
        "dst_ip": target,
    }


@contextmanager
def carrier_with_open_periods(folder, monkeypatch):
    speed_up(monkeypatch)
    service = Service(folder, "alpha")
    for name, (address, option, row, _) in PARTNERS.items():
        (deck := folder / "deck.csv").write_text(f"prefix,destination,rate,increment,currency\n{row}\n")
        service.command("partner", "add", name, "--trunk", address, option, deck, "--cycle", "day")

    def preview():
        _, last_day, _ = periods_before(first_noon())
        report = service.request("POST", "/v1/books/closing", {"last_day": last_day, "is_preview": True})
        return [(row["partner"], row["state"]) for row in report["periods"]]

    service.start()
    try:
        service.send([_cdr(name, ago) for name in PARTNERS for ago in (3, 2)])
        until_equal(preview, sorted(2 * [("beta", "ready"), ("delta", "blocked"), ("gamma", "ready")]))
        yield service
    finally:
        service.stop()


def check_invoice(alpha, day):
    """Have gamma's invoice for a day disputed: it charges 14.00 EUR."""
    text = f"Billing period: {day} to {day}\n\nDestination,Calls,Minutes,Rate,Amount EUR\nFrance,1,100,0.14,14.00\n"
    file = {"name": "invoice.csv", "data": b64encode(text.encode()).decode()}
    result = alpha.request("POST", "/v1/chains/gamma-own/invoice-checks", {"partner": "gamma", "file": file})
    assert result["check"]["state"] == "disputed", result["outcome"]["findings"]["questions"]
