"""The package warns of each unit that would refuse to start after the upgrade."""

import ipaddress
import tomllib

from cryptography import x509
from typer.testing import CliRunner

from ledgerd.carrier.upgrades.from_1_8.plaintext_listeners import find_refusals
from ledgerd.cli import ledgerctl

EXPOSED = "192.0.2.1:8080"


def ctl(*words):
    result = CliRunner().invoke(ledgerctl.app, list(map(str, words)))
    return result.output + str(result.exception or "")


def test_upgrade_names_each_unit_that_would_not_start_until_it_has_a_certificate(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    ctl("init", "alpha", "--home", "carrier")
    ctl("node", "init", "beta", "--home", "node")
    node, agent, carrier = tmp_path / "node/node.toml", tmp_path / "agent.toml", tmp_path / "carrier"
    assert list(find_refusals(node, agent, carrier)) == []
    for file in (node, carrier / "carrier.toml"):
        file.write_text(file.read_text().replace("127.0.0.1:8080", EXPOSED))
    agent.write_text(f'listen = "{EXPOSED}"\n')
    assert [line.split()[1] for line in find_refusals(node, agent, carrier)] == [
        "ledgerd",
        "ledger-agent",
        "ledgerd-serve",
    ]
    for place in (["--home", "node"], ["--home", "carrier"], ["--config", agent]):
        assert "api.pem" in ctl("connect", "--tls-host", "192.0.2.1", *place)
        assert "already a certificate" in ctl("connect", "--tls-host", "192.0.2.1", *place)
    assert list(find_refusals(node, agent, carrier)) == []
    assert tomllib.loads((carrier / "carrier.toml").read_text())["node"] == {"allowed_hosts": ["192.0.2.1"]}
    names = x509.load_pem_x509_certificate((tmp_path / "api.pem").read_bytes()).extensions
    assert x509.IPAddress(ipaddress.ip_address("192.0.2.1")) in names[0].value
