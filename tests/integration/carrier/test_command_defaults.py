"""Commands take URL, token and keys from the carrier's directory, and send its token nowhere else."""

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from typer.testing import CliRunner

from ledgerd.base.runtime.keyfile import read_tokens
from ledgerd.cli.common.carrier_defaults import tokens_for
from ledgerd.cli.common.options import LOCAL_URL
from ledgerd.cli.ledgerctl import app as ledger_settle
from ledgerd.cli.ledgerctl import app as ledgerctl
from ledgerd.cli.verify.verify import app as ledger_verify
from tests.kits.carrier_kit import make_carrier, make_chain


class Recorder(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.requests.append((self.path, self.headers.get("Authorization", "").removeprefix("Bearer ")))
        self.send_error(404)

    def log_message(self, *_):
        pass


@pytest.fixture
def server():
    with HTTPServer(("127.0.0.1", 0), Recorder) as server:
        server.requests, server.url = [], f"http://127.0.0.1:{server.server_port}"
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


@pytest.fixture
def alpha(tmp_path, server, monkeypatch):
    carrier = make_carrier(tmp_path, "alpha", api=server.url.removeprefix("http://"))
    make_chain(carrier, make_carrier(tmp_path, "beta"))
    monkeypatch.setenv("LEDGERD_HOME", str(carrier.path))
    return carrier


def run(app, command):
    return CliRunner().invoke(app, command.split())


@pytest.mark.parametrize(
    ("app", "command"),
    [
        (ledgerctl, "status"),
        (ledgerctl, "records"),
        (ledgerctl, "prove member alpha"),
        (ledgerctl, "propose seats 4"),
        (ledger_settle, "agreement show beta"),
        (ledger_verify, "chain"),
        (ledger_verify, "consistency --since 1:" + "0" * 64),
    ],
    ids=lambda value: value.split()[0] if isinstance(value, str) else "",
)
def test_commands_ask_the_carriers_service_with_its_token(alpha, server, app, command):
    result = run(app, command)
    assert server.requests, result.exception or result.output
    assert {(path.partition("/v1/")[0], token) for path, token in server.requests} == {
        ("/chains/beta", alpha.read_admin_token())
    }


def test_another_node_gets_only_the_token_that_was_given_for_it(alpha, server, tmp_path, monkeypatch):
    (tmp_path / "token").write_text("lt_file\n")
    monkeypatch.setenv("LEDGERCTL_TOKEN", "lt_environment")
    run(ledgerctl, f"members --url {server.url}")
    run(ledgerctl, f"members --url http://localhost:{server.server_port}/chains/beta")
    run(ledger_verify, f"chain {server.url}")
    run(ledgerctl, f"members --url {server.url} --token-file {tmp_path / 'token'}")
    run(ledgerctl, f"records --url {server.url}")
    run(ledgerctl, f"records --url {server.url} --token lt_typed")
    monkeypatch.setenv("LEDGERCTL_URL", server.url)
    run(ledgerctl, "members")
    assert [token for _, token in server.requests] == ["", "", "", "lt_file", "", "lt_typed", "lt_environment"]


def test_audit_takes_a_token(server, tmp_path):
    (tmp_path / "token").write_text("lt_file\n")
    run(ledger_verify, f"chain {server.url} --token-file {tmp_path / 'token'}")
    assert {token for _, token in server.requests} == {"lt_file"}


def test_token_variable_alone_is_for_the_default_address(monkeypatch):
    monkeypatch.setenv("LEDGERCTL_TOKEN", "lt_environment")
    urls = [LOCAL_URL, "https://ledger.beta.example:8080"]
    assert tokens_for(urls, None, "") == {LOCAL_URL: "lt_environment"}
    monkeypatch.setenv("LEDGERCTL_URL", urls[1])
    assert tokens_for(urls, None, "") == {urls[1]: "lt_environment"}


def test_with_several_chains_the_partner_or_the_option_chooses(alpha, server, tmp_path):
    make_chain(alpha, make_carrier(tmp_path, "gamma"))
    assert "--chain is required" in str(run(ledgerctl, "members").exception)
    run(ledgerctl, "members --chain beta")
    run(ledger_settle, "account gamma")
    assert [path.split("/")[2] for path, _ in server.requests] == ["beta", "gamma"]


def test_commands_report_a_missing_governance_key(alpha, server, tmp_path):
    offline = alpha.govern_key.rename(tmp_path / "offline.pem")
    for app, command in [(ledgerctl, "propose seats 4"), (ledger_settle, "agreement mailbox")]:
        assert "requires the governance key" in str(run(app, command).exception)
        assert server.requests == []
        run(app, f"{command} --governance-key {offline}")
        assert server.requests.pop()[0].startswith("/chains/beta/")
        server.requests.clear()
    run(ledgerctl, "numbers warn 4470 pumped")
    assert server.requests


def test_tokens_are_added_to_the_carriers_file(alpha):
    assert run(ledgerctl, "token new analyst --role settle").output.startswith("lt_")
    assert [token.name for token in read_tokens(alpha.tokens)] == ["admin", "platform", "analyst"]


@pytest.mark.parametrize(
    ("app", "command", "missing"),
    [
        (ledgerctl, "propose seats 4", "--governance-key"),
        (ledgerctl, "token list", "--file"),
        (ledger_settle, "account beta", "--submit-key"),
        (ledger_verify, "chain", "TARGET"),
    ],
    ids=["key", "tokens", "submit-key", "target"],
)
def test_without_a_directory_the_same_options_are_required_as_before(app, command, missing):
    result = run(app, command)
    assert (result.exit_code, f"'{missing}'" in result.output) == (2, True)


def test_partner_with_a_closed_chain_is_reported_without_a_request(alpha, server, tmp_path):
    make_chain(alpha, make_carrier(tmp_path, "gamma"))
    data = alpha.chain("beta").data
    data.mkdir(exist_ok=True)
    (data / "closed").touch()
    assert "the chain with beta is closed" in str(run(ledger_settle, "account beta").exception)
    assert server.requests == []
