"""Three statements of a real service, with products, conditions, changed rates, a correction and both directions."""

import base64
import urllib.request
from contextlib import contextmanager
from datetime import UTC, datetime, time, timedelta
from types import SimpleNamespace

import msgspec
import pytest

from ledger.crypto import PrivateKey
from ledgerd.base.runtime.keyfile import write_key
from ledgerd.carrier.installation.directory import ChainKeys
from tests.integration.service.billing_model import Call
from tests.integration.service.whole_way_kit import INTERVALS, PARAMETERS, Service, until
from tests.kits.waiting import WAIT_S

DAYS = [datetime.now(UTC).date() - timedelta(ago) for ago in range(9, 2, -1)]
PATH = "/chains/beta-own/v1/settlement"
BETA, PREMIUM = "192.0.2.1", "192.0.2.2"
LONDON, MOBILE, NEW_YORK = "442079460100", "447700900123", "12125550100"
HEADER = "prefix,destination,rate,increment,fee,currency\n"
DECK = HEADER + '44,UK,0.06,1/1,0,EUR\n447,"UK, ""mobile""",0.1234,30/6,0.01,EUR\n49,Unused,0.07,1/1,0,EUR\n'
US_DECK = "prefix,interstate,intrastate,indeterminate,increment,currency\n1212,0.01,0.02,0.03,6/6,USD\n"


def upload(text):
    return {"name": "rates.csv", "data": base64.b64encode(text.encode()).decode()}


def change_rates(alpha, day, rate, **fields):
    deck = upload(f"{HEADER}44,UK,{rate},1/1,0,EUR\n")
    body = {"first_day": str(DAYS[day]), "prices": deck, "mode": "amend"}
    alpha.request("POST", "/v1/partners/beta/rates", body | fields)


def send(alpha, day, seconds, called=LONDON, *, address=BETA, sender="beta", at_s=None):
    start_s = datetime.combine(DAYS[day], time(), UTC).timestamp() + (at_s or 100 * seconds)
    alpha.send([alpha.cdr(Call(f"=call-{seconds}", sender, start_s, seconds, called), address)])


def get(alpha, path, token=None, partner="beta", chain_name=""):
    headers = {"Authorization": f"Bearer {token or alpha.carrier.read_admin_token()}"}
    chain = alpha.carrier.chain(chain_name or f"{partner}-own")
    request = urllib.request.Request(f"{chain.api_url}/v1/settlement{path}", headers=headers)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=WAIT_S) as response:
        return response.read()


def download(alpha, day):
    return until(lambda: alpha.request("GET", f"{PATH}/accounts")) and get(alpha, f"/statements/beta/{DAYS[day]}/proof")


def close(alpha, day, *amounts):
    """Close a day once it has these amounts due, and return its statement."""

    def is_ready(review):
        due = tuple(payment["amount"] for payment in review["payments"] if float(payment["amount"]))
        return due == amounts and not review["obstacles"]

    until(lambda: alpha.request("GET", f"{PATH}/statements/beta/{DAYS[day]}"), is_ready)
    body = {"partner": "beta", "period": str(DAYS[day]), "step": "send"}
    until(lambda: alpha.request("POST", f"{PATH}/balances", body))
    return download(alpha, day)


def rotate_key(alpha):
    """Replace the submit key, and restart with an empty settlement database."""
    file, key = alpha.carrier.chain("beta-own").submit_key, PrivateKey.generate()
    alpha.command("key", "rotate", file, key.public_key.hex(), "--governance-key", alpha.carrier.govern_key)
    alpha.stop()
    file.unlink()
    write_key(file, key)
    alpha.rebuild()


def issue_statements(alpha):
    decks = {"prices": upload(DECK), "their_prices": upload(US_DECK), "terms": {"their_currency": "USD"}}
    alpha.request("POST", "/v1/partners", {"partner": "beta", "trunks": [BETA], **decks})
    trunk = ["--address", PREMIUM, "--product", "premium", "--tech-prefix", "9901"]
    alpha.command("trunks", "add", "beta", "premium", *trunk)
    change_rates(alpha, 0, "0.18", product="premium")
    change_rates(alpha, 2, "0.12")
    send(alpha, 0, 600)
    send(alpha, 1, 100)
    send(alpha, 1, 31, MOBILE)
    send(alpha, 1, 200, f"9901{LONDON}", address=PREMIUM)
    send(alpha, 1, 50, at_s=86_399)  # answered at the next day's rate
    send(alpha, 1, 119, NEW_YORK, sender="alpha")
    statements = [close(alpha, 0, "0.60"), close(alpha, 1, "0.88", "0.06")]
    record = get(alpha, f"/statements/beta/{DAYS[0]}/cdrs").decode().strip().rpartition(",")[2]
    correction = {"kind": "correct", "reason": "lost BYE", "changes": [{"record": record, "seconds": 500}]}
    alpha.request("POST", f"{PATH}/corrections", {"partner": "beta", "period": str(DAYS[0]), **correction})
    send(alpha, 0, 70)
    send(alpha, 3, 300)
    return [*statements, close(alpha, 3, "0.57")]


@contextmanager
def issuing_carrier(folder):
    """Yield the running service, the contents of its statements' files, and its signing key."""
    with pytest.MonkeyPatch.context() as patch:
        for name, value in INTERVALS.items():
            patch.setattr(name, value)
        parameters = msgspec.structs.replace(PARAMETERS, heartbeat_slots=20, epoch_slots=30)
        patch.setattr("ledgerd.carrier.service.own_chain.PARAMETERS", parameters)
        alpha = Service(folder, "alpha")
        alpha.start()
        try:
            statements = issue_statements(alpha)
            key = ChainKeys.read(alpha.carrier.chain("beta-own").path).submit
            yield SimpleNamespace(alpha=alpha, statements=statements, key=key)
        finally:
            alpha.stop()
