"""The API and the intake serve HTTPS, and certificates are renewed without cutting anyone off."""

import json
import signal
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
import tomlkit
from harness.cluster_agents import add_agent
from harness.local_processes import stop_all
from typer.testing import CliRunner

import ledgerd
from ledger.errors import PeerError
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import edit_tokens, new_token
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.mediation.workers.connection import ask_service
from ledgerd.carrier.mediation.workers.enrolment import invite_worker, new_service_link, remove_worker
from ledgerd.carrier.mediation.workers.messages import Heartbeat, News
from ledgerd.carrier.upkeep.standby.follower import try_update
from ledgerd.carrier.upkeep.standby.link import remove_standby
from ledgerd.cli import ledgerctl
from ledgerd.client.connection_errors import fetch_certificate
from ledgerd.setup.cluster import make_cluster
from tests.integration.carrier.upkeep.standby.kit import ledgerctl_output
from tests.integration.cluster_kit import WarmAgent, WarmNode
from tests.integration.proxy_kit import MISSING, Proxy
from tests.kits.carrier_kit import make_carrier, make_chain
from tests.kits.service_kit import kamailio_cdr, serving
from tests.kits.tls_kit import write_certificate
from tests.kits.waiting import until, wait_until

pytestmark = pytest.mark.usefixtures("token_for_reading")

API_FILES = {"api_tls_certificate": "api.pem", "api_tls_key": "api.key"}


@pytest.fixture
def authority(tmp_path):
    return write_certificate(tmp_path, "authority", file="ca")


def issue(folder, authority, name, *, host="127.0.0.1", days=(-1, 60)):
    return write_certificate(folder, name, hosts=[host], signer=authority, days=days, file="api")


def name_at(url):
    return fetch_certificate(url).subject.rfc4514_string()


def certificate_levels(*words):
    result = CliRunner().invoke(ledgerctl.app, ["doctor", "--json", *map(str, words)])
    findings = json.loads(result.stdout)["findings"]
    assert [finding for finding in findings if finding["check"] == "answer" and finding["level"] != "ok"] == []
    return [finding["level"] for finding in findings if finding["check"] == "certificate"]


def curl(url, authority, *words):
    command = ["curl", "-sS", "--noproxy", "*", "--cacert", authority.certificate, *words, url]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)


def test_service_serves_https_and_its_commands_need_no_authority(tmp_path, authority):
    carrier = make_carrier(tmp_path, "alpha", **API_FILES)
    issue(carrier.path, authority, "first")
    with serving(carrier) as service:
        cdrs = json.dumps([kamailio_cdr("one", "192.0.2.1", "192.0.2.2")])
        token = carrier.platform_token.read_text().strip()
        post = ["-H", f"Authorization: Bearer {token}", "--json", cdrs, "-w", "%{http_code}"]
        assert curl(f"{carrier.agent_url}/v1/ingest/kamailio", authority, *post).stdout.endswith("202")
        for url in (carrier.api_url, carrier.agent_url):
            assert curl(url.replace("https:", "http:") + "/healthz", authority).returncode != 0
        assert certificate_levels("--home", carrier.path) == ["ok"]

        # Neither is issued for the address that the commands use.
        for name, days, level in (("due", (-80, 10), "warn"), ("expired", (-80, -1), "bad")):
            issue(carrier.path, authority, name, host="ledger.example", days=days)
            service.process.send_signal(signal.SIGHUP)
            service.until(lambda name=name: name_at(carrier.api_url) == name_at(carrier.agent_url) == f"CN={name}")
            assert certificate_levels("--home", carrier.path) == [level]

        (carrier.path / "api.key").write_text("half a key")
        service.process.send_signal(signal.SIGHUP)
        service.until(lambda: "configuration reload failed" in service.log.read_text())
        assert name_at(carrier.api_url) == "CN=expired"
        admin = f"Authorization: Bearer {carrier.read_admin_token()}"
        metrics = curl(f"{carrier.api_url}/metrics", authority, "-k", "-H", admin).stdout
        assert 'ledgerd_certificate_remaining_seconds{option="api_tls_certificate"} -' in metrics

        # A certificate of the same authority is not enough for a command.
        carrier.api_certificate_in_use.write_bytes(issue(tmp_path, authority, "other").certificate.read_bytes())
        with ledgerd.Client(carrier.api_url, retry_s=0) as client, pytest.raises(Exception, match="not trusted"):
            client.get("/healthz")


def test_partner_connects_after_the_certificate_was_reloaded(tmp_path):
    alpha, beta = make_carrier(tmp_path, "alpha"), make_carrier(tmp_path, "beta", dial_out=True)
    make_chain(alpha, beta)
    with serving(alpha) as first:
        first.until(lambda: first.chain("beta").get("state") == "running")
        write_certificate(alpha.path, "renewed")
        first.process.send_signal(signal.SIGHUP)
        first.until(lambda: name_at(f"https://{alpha.settings.listen}") == "CN=renewed")
        with serving(beta):
            first.until(lambda: first.get("/chains/beta/v1/status")["peers"] == 1)


def test_standby_and_worker_survive_a_renewal_while_the_service_is_stopped(tmp_path):
    carrier, standby = make_carrier(tmp_path, "alpha"), tmp_path / "standby"

    def add_worker(name):
        return new_service_link(
            tmp_path / name, invite_worker(carrier, name, carrier.settings.endpoint, now_ms()), None
        )

    with serving(carrier):
        code = ledgerctl_output("standby", "invite", "--home", carrier.path).split()[-1]
        ledgerctl_output("standby", "join", code, "--home", standby)
        worker = add_worker("one")
        assert ask_service(worker, Heartbeat(), News).worker == "one"
    # As after an upgrade from a release that had no such file.
    carrier.link_key.unlink()

    with ThreadPoolExecutor(1) as thread:
        for name in ("", "second", "third"):
            if name:
                write_certificate(carrier.path, name)
            # The service waits for its standby.
            updated = thread.submit(wait_until, lambda: try_update(standby), lambda: try_update(standby) == "")
            with serving(Carrier.open(carrier.path)):
                updated.result()
                assert ask_service(worker, Heartbeat(), News).worker == "one"

    remove_standby(carrier)
    with serving(carrier):
        remove_worker(carrier, "one")
        assert ask_service(add_worker("two"), Heartbeat(), News).worker == "two"
        # The old key is gone once no machine needs it.
        with pytest.raises(PeerError, match="TLS key"):
            ask_service(worker, Heartbeat(), News)


def add_options(file, **options):
    file.write_text(tomlkit.dumps(tomlkit.loads(file.read_text()).unwrap() | options))


def test_agent_delivers_to_a_node_with_a_private_authority(tmp_path, authority):
    cluster = make_cluster(tmp_path / "net", ["alpha"], genesis_time_ms=now_ms())
    (place,) = cluster.nodes
    agent_place = add_agent(cluster, place)
    pair = issue(tmp_path, authority, "first")
    files = {"api_tls_certificate": str(pair.certificate), "api_tls_key": str(pair.key)}
    node_url, agent_url = f"https://{place.api}", f"https://{agent_place.listen}"
    add_options(place.config, **files)
    add_options(agent_place.config, **files, nodes=[node_url], ca_file=str(authority.certificate))
    # The token that the manual gives an agent cannot read the chain.
    text, token = new_token("narrow", ["transactions"])
    with edit_tokens(place.home / "tokens.json") as tokens:
        tokens.append(token)
    (agent_place.home / "node-token").write_text(text)
    programs = [WarmNode(place), WarmAgent(agent_place)]
    try:
        for program in programs:
            program.start()
        wait_until(programs[1].log_tail, lambda: fetch_certificate(node_url) and fetch_certificate(agent_url))
        cdrs = json.dumps([kamailio_cdr("one", "192.0.2.1", "192.0.2.2")])
        post = ["-H", f"Authorization: Bearer {agent_place.token}", "--json", cdrs, "-w", "%{http_code}"]
        assert curl(f"{agent_url}/v1/ingest/kamailio", authority, *post).stdout.endswith("202")
        wait_until(programs[1].log_tail, lambda: '"backlog":0' in curl(f"{agent_url}/healthz", authority).stdout)
        assert '"dead_letters":0' in curl(f"{agent_url}/healthz", authority).stdout

        # Another type of key: clients that prefer the old type must get the new certificate too.
        request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "5", "-subj", "/CN=second"]
        subprocess.run([*request, "-keyout", pair.key, "-out", pair.certificate], check=True, capture_output=True)
        for program in programs:
            program.process.send_signal(signal.SIGHUP)
        wait_until(programs[0].log_tail, lambda: name_at(node_url) == name_at(agent_url) == "CN=second")
        bearer = ["-H", f"Authorization: Bearer {place.token}"]
        for url in (node_url, agent_url):
            assert "ledgerd_certificate_remaining_seconds{" in curl(f"{url}/metrics", authority, "-k", *bearer).stdout
    finally:
        assert set(stop_all(programs).values()) == {0}


@pytest.mark.system
@pytest.mark.skipif(bool(MISSING), reason=f"Debian packages missing: {' '.join(MISSING)}")
@pytest.mark.xdist_group("sip-lab")
@pytest.mark.parametrize("is_trusted", [True, False])
async def test_kamailio_posts_only_to_a_server_of_its_authority(tmp_path, authority, is_trusted):
    from siplab.calls import BUSY, Plan
    from siplab.lab import place_all

    pair = issue(tmp_path, authority if is_trusted else write_certificate(tmp_path, "other", file="other"), "intake")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(pair.certificate, pair.key)
    unsent = tmp_path / "unsent.jsonl"
    proxy = Proxy(tmp_path, {"LEDGER_CA_FILE": f'"{authority.certificate}"', "UNSENT_FILE": f'"{unsent}"'})
    proxy.sink._server.socket = context.wrap_socket(proxy.sink._server.socket, server_side=True)
    proxy.sink.url = proxy.sink.url.replace("http:", "https:")
    try:
        await proxy.open()
        await place_all(proxy.exchange, [Plan("busy", callee=BUSY)], None)
        await until(lambda: bool(proxy.sink.cdrs) or unsent.exists())
        assert bool(proxy.sink.cdrs) == is_trusted
    finally:
        await proxy.close()
