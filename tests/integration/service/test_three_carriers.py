"""Alpha trades with beta and with gamma, each on a private chain; every carrier runs ``ledgerd serve``."""

import json
import random
import re
import shlex
import socket
import ssl
import time
from collections import Counter
from contextlib import ExitStack
from typing import NamedTuple

import aiohttp
import pytest
from harness.warm_start import run_program
from prometheus_client.parser import text_string_to_metric_families
from typer.testing import CliRunner

from ledger.crypto import PrivateKey
from ledger.genesis import chain_id_of
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.installation.directory import ChainKeys
from ledgerd.cli import ledgerctl
from p2p.messages import VERSIONS, Close, Hello, decode_message, encode_message
from tests.integration.documented_commands import blocks_of, logical_lines
from tests.integration.openapi_check import faults
from tests.kits.carrier_kit import make_carrier, make_chain
from tests.kits.service_kit import Served, kamailio_cdr, serving
from tests.kits.waiting import WAIT_S, until

ALPHA, BETA, GAMMA, CUSTOMER = "192.0.2.1", "192.0.2.2", "192.0.2.3", "10.0.0.7"


class Carriers(NamedTuple):
    alpha: Served
    beta: Served
    gamma: Served


def run(program, served, *arguments, statuses=(0,)):
    result = CliRunner().invoke(program.app, [*map(str, arguments), "--home", str(served.carrier.path)])
    assert result.exit_code in statuses, (result.output, result.exception)
    return result.stdout


def agree(proposer, accepter, deck):
    ours, theirs = proposer.carrier.name, accepter.carrier.name
    run(ledgerctl, accepter, "agreement", "mailbox", "--chain", ours)
    prices = ("--prices", deck, "--their-prices", deck, "--from", "2026-01-01")
    terms = run(ledgerctl, proposer, "agreement", "propose", theirs, *prices).split()[-1]
    run(ledgerctl, accepter, "agreement", "accept", ours, terms)
    proposer.until(lambda: proposer.chain(theirs)["agreements"])


def records(served, chain, member="alpha"):
    return served.get(f"/chains/{chain}/v1/records?carrier={member}&limit=1000")["records"]


def is_drained(served):
    status = served.get("/v1/chains")
    intake = served.request("GET", "/healthz", base=served.carrier.agent_url)[1]
    return not intake["backlog"] and not status["waiting"] and not any(chain["backlog"] for chain in status["chains"])


@pytest.fixture(scope="module")
def carriers(tmp_path_factory):
    """The services start before their chains exist, and alpha's first calls arrive before trunks and agreements."""
    folder = tmp_path_factory.mktemp("three")
    deck = folder / "deck.csv"
    deck.write_text("prefix,destination,rate,currency\n33,France,0.60,EUR\n")
    with ExitStack() as stack:
        directories = [make_carrier(folder, name, dial_out=name == "gamma") for name in Carriers._fields]
        with directories[2].settings_file.open("a") as settings:
            settings.write('other_calls = "gamma"\n')
        alpha, beta, gamma = found = Carriers(*(stack.enter_context(serving(each)) for each in directories))
        early = [kamailio_cdr("early-out", CUSTOMER, BETA), kamailio_cdr("early-transit", BETA, GAMMA, talk_s=120)]
        alpha.post_cdrs([*early, kamailio_cdr("internal", CUSTOMER, CUSTOMER)])
        beta.post_cdrs([early[0] | {"src_ip": ALPHA}, early[1] | {"src_ip": CUSTOMER, "dst_ip": ALPHA}])
        for partner in (beta, gamma):
            make_chain(alpha.carrier, partner.carrier)
            run(ledgerctl, partner, "trunks", "add", "alpha", ALPHA)
            partner.until(lambda partner=partner: partner.chain("alpha").get("peers"))
        run(ledgerctl, alpha, "trunks", "add", "beta", BETA)
        seen = alpha.until(lambda: [each for each in alpha.get("/v1/trunks")["seen"] if each["value"] == GAMMA])
        listed = [line.split()[:2] for line in run(ledgerctl, alpha, "trunks", "list").splitlines()]
        assert [GAMMA, seen[0]["direction"]] in listed
        trunks = [{name: seen[0][name] for name in ("field", "value", "direction")}]
        assert alpha.request("PUT", "/v1/trunks/gamma", {"trunks": trunks})[0] == 200
        alpha.until(lambda: alpha.get("/v1/trunks")["held"] == {"unassigned": 1, "waiting": {"beta": 2, "gamma": 1}})
        assert "beta: 2 calls waiting (no agreement)" in run(
            ledgerctl, alpha, "doctor", "--timeout", 60, statuses=(1, 3)
        )
        for partner in (beta, gamma):
            agree(alpha, partner, deck)
        alpha.until(lambda: len(records(alpha, "beta")) == 2 and len(records(alpha, "gamma")) == 1)
        yield found


def test_calls_from_before_the_agreement_are_settled_in_the_right_direction(carriers):
    alpha, beta, _ = carriers
    beta.until(lambda: len(records(alpha, "beta", "beta")) == 2)

    def seconds(served, partner):
        """Return the seconds in each direction, by our records and by theirs."""
        lines = json.loads(run(ledgerctl, served, "account", partner, "yesterday..today", "--json"))["lines"]
        return {line["direction"]: (line["ours"]["seconds"], line["theirs"]["seconds"]) for line in lines}

    alpha.until(lambda: seconds(alpha, "beta") == {"outgoing": (60, 60), "incoming": (120, 120)})
    beta.until(lambda: seconds(beta, "alpha") == {"incoming": (60, 60), "outgoing": (120, 120)})


def test_partner_data_reveals_nothing_about_calls_with_another_partner(carriers):
    """Gamma's calls are posted twice: alone, and amid beta's, with beta in place of the customer at their other end.

    Their numbers differ too, because the second set would otherwise be held as that of a second server.
    """
    alpha, _, gamma = carriers
    rng, end_ms = random.Random(44), now_ms() - 3_600_000
    shared = [(rng.random() < 0.5, {"talk_s": rng.randrange(1, 900), "end_ms": end_ms - 1000 * n}) for n in range(40)]

    def gamma_sees(name, other_end, last_digit, with_beta):
        before = {(each["tx_id"], each["index"]) for each in records(gamma, "alpha")}
        cdrs = [
            kamailio_cdr(f"{name}-{n}", *((GAMMA, other_end) if is_incoming else (other_end, GAMMA)), **times)
            | {"from": f"sip:+44207183875{last_digit}@example.net", "to": f"sip:+3314268530{last_digit}@example.net"}
            for n, (is_incoming, times) in enumerate(shared)
        ]
        for n in range(with_beta):
            cdrs.insert(rng.randrange(len(cdrs)), kamailio_cdr(f"{name}-beta-{n}", *rng.sample([BETA, CUSTOMER], 2)))
        alpha.post_cdrs(cdrs)
        gamma.until(lambda: len(records(gamma, "alpha")) >= len(before) + len(shared) and is_drained(alpha))
        new = [each for each in records(gamma, "alpha") if (each["tx_id"], each["index"]) not in before]
        own = [gamma.get(f"/chains/alpha/v1/records/{each['tx_id']}/{each['index']}") for each in new]
        return Counter(each["tx_id"] for each in new).most_common()[0][1], [without_salted(each) for each in own]

    alone = gamma_sees("alone", CUSTOMER, 1, 0)
    assert gamma_sees("mixed", BETA, 2, 300) == alone
    assert (alone[0], len(alone[1])) == (40, 40)
    with_beta = alpha.until(lambda: len(found := records(alpha, "beta")) == 2 + 40 + 300 and found)
    assert len(records(gamma, "alpha")) == 1 + 40 + 40

    chain = alpha.carrier.chain("beta")
    genesis = chain.read_genesis()
    secrets = {
        b"\xa4beta",
        b"'beta'",
        b'"beta"',
        b"alpha-beta",
        chain_id_of(genesis),
        BETA.encode(),
        carriers.beta.carrier.settings.listen.encode(),
    }
    secrets |= {key.public_key for key in (ChainKeys.read(chain.path).node, ChainKeys.read(chain.path).submit)}
    for each in with_beta[::10] + [each for each in with_beta if each["end_ms"] <= end_ms]:
        record = alpha.get(f"/chains/beta/v1/records/{each['tx_id']}/{each['index']}")["record"]
        secrets |= {bytes.fromhex(record[name]) for name in ("party_commitment", "call_commitment", "link")}
    files = [file for file in gamma.carrier.path.rglob("*") if file.is_file() and ".duckdb" not in file.name]
    pages = ("/v1/chains", "/metrics", "/chains/alpha/v1/peers", "/chains/alpha/v1/members", "/chains/alpha/v1/keys")
    held = b"".join(
        [*map(read_if_there, files), gamma.log.read_bytes(), *(str(gamma.get(page)).encode() for page in pages)]
    )
    assert chain_id_of(alpha.carrier.chain("gamma").read_genesis()) in held
    assert [secret for secret in secrets if secret in held or secret.hex().encode() in held] == []


def without_salted(answer):
    """Return a record without the fields that are random for each call, but with their lengths."""
    salted = {"party_commitment", "call_commitment", "link"}
    return answer["index"], {name: len(value) if name in salted else value for name, value in answer["record"].items()}


def read_if_there(file):
    try:
        return file.read_bytes()
    except FileNotFoundError:
        return b""


def test_calls_without_a_partner_go_to_the_own_chain_or_nowhere(carriers):
    alpha, _, gamma = carriers
    assert alpha.get("/v1/chains")["calls"]["unassigned"] == 1
    gamma.post_cdrs([kamailio_cdr("retail", CUSTOMER, CUSTOMER)])
    gamma.until(lambda: len(records(gamma, "gamma", "gamma")) == 1 and is_drained(gamma))
    assert (gamma.chain("gamma")["kind"], records(gamma, "alpha", "gamma")) == ("own", [])


async def test_the_port_for_partners_shows_no_chain_and_no_api(carriers):
    alpha = carriers.alpha.carrier
    tls = ssl.create_default_context(cafile=alpha.tls_certificate)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    url, admin = f"https://{alpha.settings.listen}", {"Authorization": f"Bearer {alpha.read_admin_token()}"}
    sockets = []

    def open_socket(address):
        sockets.append(socket.socket(*address[:3]))
        return sockets[-1]

    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(socket_factory=open_socket)) as session:
        for path in ("/", "/v1/chains", "/v1/trunks", "/metrics", "/healthz", "/chains/beta/v1/head", "/chains/beta/"):
            async with session.get(url + path, ssl=tls, headers=admin) as response:
                assert response.status == 404
        hello = Hello(bytes(32), list(VERSIONS), PrivateKey.generate().public_key, bytes(32), "")
        for frame in (encode_message(hello), b"not a message"):
            async with session.ws_connect(url + "/p2p/1", ssl=tls) as ws:
                await ws.send_bytes(frame)
                answer = decode_message(await ws.receive_bytes())
                assert isinstance(answer, Close)
                assert answer.reason == "this chain is not running on this server"
    # A TLS connection closes only when the server has answered, which must happen before the event loop ends.
    await until(lambda: all(each.fileno() == -1 for each in sockets))


def test_the_services_responses_fit_its_openapi_document(carriers):
    document = carriers.alpha.get("/openapi.json")
    for path in (
        "/v1/chains",
        "/v1/trunks",
        "/v1/overview",
        "/v1/money",
        "/v1/payments",
        "/v1/journal/accounts",
        "/v1/books/balances",
        "/v1/journal/unbilled?first_day=2020-01-01&last_day=2099-12-31",
        "/healthz",
    ):
        operation = document["paths"][path.partition("?")[0]]["get"]
        schema = operation["responses"]["200"]["content"]["application/json"]["schema"]
        assert list(faults(carriers.alpha.get(path), schema, document=document)) == []


def test_reading_needs_a_token_and_tokens_apply_without_a_restart(carriers):
    alpha = carriers.alpha
    for path in ("/v1/chains", "/metrics", "/chains/beta/v1/head", "/chains/beta/agent/healthz"):
        assert alpha.request("GET", path, token="")[0] == 401, path
    for path in ("/chains/beta/explorer/../v1/head", "/explorer/%2e%2e/v1/chains"):
        assert alpha.request("GET", path, token="")[0] in {401, 404}, path
    for path in ("/healthz", "/chains/beta/", "/chains/beta/explorer/app.js"):
        assert alpha.request("GET", path, token="")[0] == 200, path
    arguments = ["token", "new", "analyst", "--role", "settle-read", "--file", str(alpha.carrier.tokens)]
    token = CliRunner().invoke(ledgerctl.app, arguments).stdout.strip()
    alpha.until(lambda: alpha.request("GET", "/chains/beta/v1/settlement/accounts", token=token)[0] == 200)
    assert alpha.request("PUT", "/v1/trunks/beta", {"trunks": []}, token=token)[0] == 403
    assert alpha.request("GET", "/v1/overview", token=alpha.carrier.platform_token.read_text().strip())[0] == 403
    assert alpha.request("GET", "/v1/overview?previous=perhaps", token=token)[0] == 400
    assert alpha.request("POST", "/chains/beta/agent/v1/records/parties", {}, token=token)[0] == 403


@pytest.mark.parametrize(
    ("partner", "trunk", "status", "problem"),
    [
        ("beta", {"field": "address", "value": GAMMA}, 400, "already assigned to gamma"),
        ("beta", {"field": "address", "value": "sbc.example"}, 400, "invalid address"),
        ("beta", {"field": "trunk"}, 400, "missing required field"),
        ("delta", {"field": "trunk", "value": "d"}, 404, "no such partner"),
    ],
)
def test_an_invalid_assignment_changes_nothing(carriers, partner, trunk, status, problem):
    alpha = carriers.alpha
    before = alpha.carrier.trunks.read_bytes()
    found, document = alpha.request("PUT", f"/v1/trunks/{partner}", {"trunks": [trunk]})
    assert (found, problem in document["detail"]) == (status, True), document
    assert alpha.carrier.trunks.read_bytes() == before


def test_one_scrape_has_every_part_of_every_chain(carriers):
    families = text_string_to_metric_families(carriers.alpha.get("/metrics"))
    samples = [(sample.name, tuple(sorted(sample.labels.items()))) for each in families for sample in each.samples]
    assert len(samples) == len(set(samples))
    for name in (
        "ledgerd_final_height",
        "ledger_agent_backlog_records",
        "ledger_settle_height",
        "ledgerd_service_chain_up",
    ):
        assert {(name, (("chain", chain),)) for chain in ("beta", "gamma")} <= set(samples)


def test_the_commands_in_the_manual_work(carriers):
    alpha = carriers.alpha
    before = alpha.carrier.trunks.read_text()
    sections = {"docs/operate/trunks.md": "Assign an address or a field", "docs/operate/service.md": "Check it"}
    blocks = [block for page, title in sections.items() for block in blocks_of(page) if block.section == title]
    said = ""
    for line in (line for block in blocks for line in logical_lines(block.commands)):
        # On a busy machine the doctor may need longer, and report missed slots.
        options, statuses = (("--timeout", 60), (0, 1, 3)) if "doctor" in line else ((), (0,))
        said += run(ledgerctl, alpha, *shlex.split(line)[1:], *options, statuses=statuses)
    assert re.search(rf"^{GAMMA} +(incoming|outgoing) +[0-9]+ +gamma$", said, re.MULTILINE)
    assert f"beta: {BETA}, 203.0.113.0/24\n" in said
    assert re.search(r"^OK +proof +chain beta", said, re.MULTILINE)
    assert "tolerates no failure" not in said
    alpha.carrier.trunks.write_text(before)
    alpha.until(lambda: "alpha" not in alpha.get("/v1/trunks")["assigned"])


def test_a_connected_platform_is_read_without_a_restart(carriers, tmp_path):
    alpha = carriers.alpha
    before, file = len(records(alpha, "gamma")), tmp_path / "cdrs.json"
    file.write_text(json.dumps(kamailio_cdr("followed", CUSTOMER, GAMMA)) + "\n")
    assert "without a restart" in run(ledgerctl, alpha, "connect", file, "--source", "kamailio")
    alpha.until(lambda: len(records(alpha, "gamma")) == before + 1)
    fed = json.dumps(kamailio_cdr("fed", CUSTOMER, GAMMA))
    done = run_program(ledgerctl.__name__, "feed", "kamailio", "--home", alpha.carrier.path, stdin=fed, timeout=WAIT_S)
    assert (done.returncode, done.stdout) == (0, "1 on disk\n"), done.stderr
    good = alpha.carrier.agent_config.read_text()
    alpha.carrier.agent_config.write_text(good + '[watch.bad]\nsource = "nothing"\ndirectory = "/nowhere"\n')
    alpha.until(lambda: alpha.get("/v1/chains")["problems"])
    with file.open("a") as stream:
        stream.write(json.dumps(kamailio_cdr("still followed", CUSTOMER, GAMMA)) + "\n")
    alpha.until(lambda: len(records(alpha, "gamma")) == before + 3)
    alpha.carrier.agent_config.write_text(good)
    alpha.until(lambda: alpha.get("/v1/chains")["problems"] == [])


def test_status_is_served_while_the_intake_restarts(carriers):
    alpha = carriers.alpha
    good = alpha.carrier.agent_config.read_text()

    def reloads():
        for path in ("/v1/chains", "/v1/trunks", "/metrics"):
            alpha.get(path)
        return alpha.log.read_text().count("file reloaded")

    for text in (good + "\n", good):
        before, deadline = reloads(), time.monotonic() + WAIT_S
        alpha.carrier.agent_config.write_text(text)
        # No pause: the router is closed for a few milliseconds only.
        while reloads() == before:
            assert time.monotonic() < deadline


def test_a_failed_chain_and_an_absent_partner_delay_no_other(carriers):
    alpha, beta, gamma = carriers
    chain, with_gamma, with_beta = (
        alpha.carrier.chain("beta"),
        len(records(gamma, "alpha")),
        len(records(beta, "alpha")),
    )
    beta.process.kill()
    beta.process.wait()
    alpha.post_cdrs([kamailio_cdr("beta is down", BETA, GAMMA)])
    gamma.until(lambda: len(records(gamma, "alpha")) == with_gamma + 1)

    settings = chain.settings_file.read_text()
    chain.settings_file.write_text(settings + "[node]\nretenshun = 1\n")
    alpha.until(lambda: alpha.chain("beta").get("state") == "failed")
    alpha.post_cdrs([kamailio_cdr("the chain has failed", BETA, GAMMA)])
    gamma.until(lambda: len(records(gamma, "alpha")) == with_gamma + 2)
    report = run(ledgerctl, alpha, "doctor", "--timeout", 60, statuses=(1,))
    assert "chain beta: not running" in report
    assert "node.retenshun" in report
    assert "beta: 1 call waiting (not running)" in report

    chain.settings_file.write_text(settings)
    with serving(beta.carrier) as back:
        back.until(lambda: back.chain("alpha").get("peers") and len(records(back, "alpha")) == with_beta + 2)
        alpha.until(lambda: is_drained(alpha))


def test_a_closed_chain_stops_and_its_calls_wait_for_a_successor(carriers):
    alpha = carriers.alpha
    (alpha.carrier.chain("gamma").data / "closed").touch()
    alpha.until(lambda: alpha.request("GET", "/chains/gamma/v1/head")[0] == 404)
    assert alpha.chain("gamma")["state"] == "closed"
    alpha.post_cdrs([kamailio_cdr("after closing", CUSTOMER, GAMMA)])
    assert alpha.until(lambda: alpha.get("/v1/chains")["waiting"].get("gamma"))["reason"] == "no chain"
