"""No listener takes a token from the network without TLS, unless the operator allows that."""

import socket
import ssl
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path

import pytest
from typer.testing import CliRunner

from ledgerd.call_verification.service.call_options import CallOptions
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.service.chain_settings import check_carrier_listeners
from ledgerd.cli import ledgerctl
from ledgerd.setup.config.options import load_agent_config, load_config
from ledgerd.setup.config.plaintext import PlaintextListener, check_agent_listeners, check_node_listeners
from tests.integration.node.recording_kit import RecordingNode
from tests.kits.carrier_kit import free_addresses
from tests.kits.waiting import WAIT_S, wait_until

TLS = {"api_tls_certificate": "api.pem", "api_tls_key": "api.key"}
EXPOSED = "192.0.2.1:8080"


def ctl(*words):
    result = CliRunner().invoke(ledgerctl.app, list(map(str, words)))
    return result.output + str(result.exception or "")


def shake_hands(directory, host):
    """Connect a strict client that trusts only the certificate to a server that presents it. Raises SSLError."""
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(directory / "api.pem", directory / "api.key")
    client = ssl.create_default_context(cafile=directory / "api.pem")
    client.verify_flags |= ssl.VERIFY_X509_STRICT
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(down, up, server_hostname=host), server.wrap_bio(up, down, server_side=True)
    for end in ends:
        with pytest.raises(ssl.SSLWantReadError):
            end.do_handshake()
    ends[0].do_handshake()


@pytest.mark.parametrize("address", [EXPOSED, "0.0.0.0:8080", "[::]:8080", "*:8080", "ledger.example:8080"])
@pytest.mark.parametrize("option", ["api", "agent_listen", "calls_api", "listen"])
def test_listener_needs_tls_loopback_or_the_option(option, address):
    def check(options):
        if option == "listen":
            check_agent_listeners(load_agent_config(options, {}, None))
        else:
            check_node_listeners(load_config({"tokens": "tokens.json"} | options, {}))

    with pytest.raises(PlaintextListener, match="api_allow_plaintext") as caught:
        check({option: address} | ({} if option == "listen" else {"allow_plaintext": True}))
    assert caught.value.where == option
    for remedy in (TLS, {"api_allow_plaintext": True}, {option: "127.0.0.1:8080"}, {option: "[::1]:8080"}):
        check({option: address} | remedy)


def test_calls_api_has_tls_only_where_it_protects_something():
    def has_tls(**options):
        return CallOptions.from_config(load_config(TLS | options, {})).calls_api_has_tls

    assert has_tls(calls_api=EXPOSED)
    assert not has_tls(calls_api="127.0.0.1:8081")
    assert not has_tls(calls_api=EXPOSED, api_allow_plaintext=True)


def test_calls_api_serves_https_with_the_certificate_that_init_makes(tmp_path):
    home = tmp_path / "carrier"
    assert "api.pem" in ctl("init", "alpha", "--home", home, "--tls-host", "ledger.example")
    (address,) = free_addresses(1)
    # This is 127.0.0.1 as one number, which the node takes for a network address.
    exposed = address.replace("127.0.0.1", str(0x7F000001))
    tls = "--api-tls-certificate", home / "api.pem", "--api-tls-key", home / "api.key"
    trust = ssl.create_default_context(cafile=home / "api.pem")
    trust.check_hostname = False
    with RecordingNode(tmp_path, "--calls-api", exposed, *tls).start() as node:

        def status(connection, token):
            with closing(connection), suppress(OSError, HTTPException):
                connection.request("GET", "/v1/calls/proxies/first", headers={"Authorization": f"Bearer {token}"})
                return connection.getresponse().status
            return None

        def secure():
            return HTTPSConnection(address, context=trust, timeout=WAIT_S)

        wait_until(node.log.read_text, lambda: status(secure(), node.token) == 200)
        assert status(secure(), "wrong") == 401
        assert status(HTTPConnection(address, timeout=WAIT_S), node.token) is None


def test_init_makes_a_certificate_for_a_network_address(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(socket, "gethostname", lambda: "Billing-1")
    assert "api.pem" in ctl("init", "alpha", "--home", "carrier", "--agent-listen", "0.0.0.0:8090")
    check_carrier_listeners(Carrier.open(Path("carrier")))
    shake_hands(tmp_path / "carrier", "billing-1")
    assert "api.pem" in ctl("node", "init", "beta", "--home", "node", "--api", EXPOSED, "--tls-host", "ledger.example")
    config = load_config({}, {}, tmp_path / "node/node.toml")
    check_node_listeners(config)
    for host in (*config.allowed_hosts, "localhost"):
        shake_hands(tmp_path / "node", host)
    assert config.allowed_hosts == ("ledger.example", "192.0.2.1")
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(tmp_path / "node", "other.example")
    assert "api.pem" not in ctl("init", "gamma", "--home", "local")


def test_page_for_invoice_checks_is_refused_without_tls():
    assert "--api-allow-plaintext" in ctl("web", "--listen", EXPOSED)
