"""Commands report an untrusted TLS server with its certificate, the reason and the fix."""

import asyncio
import contextlib
import http.server
import os
import re
import ssl
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, ClassVar

import pytest
from structlog.testing import capture_logs

from ledgerd import AsyncClient, Client, NoAnswer
from ledgerd.cli import ledgerctl
from ledgerd.cli.verify import verify
from tests.integration.agent.agent_kit import agent_on, cdr, configure
from tests.kits.tls_kit import Pair, write_certificate
from tests.kits.waiting import until

ROOT = Path(__file__).parents[3]
Serve = Callable[[Pair], str]


class Peers(http.server.BaseHTTPRequestHandler):
    """A node without peers."""

    tokens: ClassVar[list[str | None]] = []

    def do_GET(self) -> None:
        self.tokens.append(self.headers["Authorization"])
        body = b'{"peers": []}'
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        """Say nothing."""


class Server(http.server.ThreadingHTTPServer):
    """Bears clients that do not trust it."""

    def handle_error(self, *_: Any) -> None:
        """Say nothing."""


@pytest.fixture
def serve(monkeypatch: pytest.MonkeyPatch) -> Iterator[Serve]:
    """Return what serves with a certificate on loopback, and says where; afterwards everybody is trusted as before."""
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.setenv(name, os.devnull)
    servers = []

    def start(pair: Pair) -> str:
        server = Server(("127.0.0.1", 0), Peers)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(pair.certificate, pair.key)
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        servers.append(server)
        return f"https://127.0.0.1:{server.server_port}"

    yield start
    for server in servers:
        server.shutdown()
        server.server_close()


@pytest.fixture
def authority(tmp_path: Path) -> Pair:
    return write_certificate(tmp_path, "Our authority", file="ca")


def run(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, main: Any, *words: str) -> tuple[str, str]:
    monkeypatch.setattr("sys.argv", ["program", *words])
    with contextlib.suppress(SystemExit):
        main()
    return capsys.readouterr()


def test_the_authorities_of_a_file_are_trusted(capsys, monkeypatch, serve: Serve, authority: Pair, tmp_path) -> None:
    url = serve(write_certificate(tmp_path, "node", hosts=["127.0.0.1"], signer=authority))
    words = ["show", "peers", "--url", url]
    out, error = run(capsys, monkeypatch, ledgerctl.main, *words)
    assert out == ""
    assert error.splitlines()[:2] == [
        "error: the certificate is not trusted: unable to get local issuer certificate",
        f"  where: {url}",
    ]
    assert "CN=node for 127.0.0.1, signed by CN=Our authority" in error
    assert "--ca-file FILE" in error
    done = run(capsys, monkeypatch, ledgerctl.main, *words, "--ca-file", str(authority.certificate))
    assert done == ("no peers\n", "")
    monkeypatch.setenv("SSL_CERT_FILE", os.devnull)
    monkeypatch.setenv("LEDGERCTL_CA_FILE", str(authority.certificate))
    assert run(capsys, monkeypatch, ledgerctl.main, *words) == ("no peers\n", "")


@pytest.mark.parametrize(
    ("hosts", "days", "reason", "hint"),
    [
        (["127.0.0.1"], (-9, -1), "certificate has expired", "renew the certificate"),
        (["127.0.0.1"], (5, 9), "certificate is not yet valid", "clock"),
        (["other.test"], (-1, 9), "IP address mismatch", "Use a host name that the certificate was issued for"),
    ],
)
def test_certificate_fault_is_explained(
    capsys, monkeypatch, serve: Serve, authority: Pair, tmp_path, hosts, days, reason, hint
) -> None:
    url = serve(write_certificate(tmp_path, "node", hosts=hosts, signer=authority, days=days))
    trusted = ["--ca-file", str(authority.certificate)]
    for main, words in ((ledgerctl.main, ["show", "peers", "--node", url]), (verify.main, ["chain", url])):
        _, error = run(capsys, monkeypatch, main, *words, *trusted)
        assert f"the certificate is not trusted: {reason}" in error
        assert f"CN=node for {hosts[0]}, signed by CN=Our authority" in error
        assert hint in error


def test_doctor_reports_an_untrusted_certificate(capsys, monkeypatch, serve: Serve, authority: Pair, tmp_path) -> None:
    url = serve(write_certificate(tmp_path, "node", hosts=["127.0.0.1"], signer=authority))
    out, _ = run(capsys, monkeypatch, ledgerctl.main, "doctor", url)
    finding, todo = out.splitlines()[:2]
    assert finding.startswith(f"BAD   answer      {url}: the certificate is not trusted: unable to get local issuer")
    assert "CN=node for 127.0.0.1, signed by CN=Our authority" in finding
    assert "--ca-file FILE" in todo


async def test_python_clients_report_an_untrusted_certificate(serve: Serve, authority: Pair, tmp_path: Path) -> None:
    url = serve(write_certificate(tmp_path, "node", hosts=["127.0.0.1"], signer=authority))
    told = r"not trusted: unable to get local issuer certificate \(found CN=node for 127\.0\.0\.1, signed by CN=Our"
    with Client(url) as client, pytest.raises(NoAnswer, match=told):
        await asyncio.to_thread(client.get, "/v1/status")
    async with AsyncClient(url) as waiting:
        with pytest.raises(NoAnswer, match=told):
            await waiting.get("/v1/status")


async def test_python_clients_trust_the_authority_of_the_shell(monkeypatch, serve: Serve, authority, tmp_path) -> None:
    url = serve(write_certificate(tmp_path, "node", hosts=["127.0.0.1"], signer=authority))
    monkeypatch.setenv("LEDGERCTL_URL", url)
    monkeypatch.setenv("LEDGERCTL_CA_FILE", str(authority.certificate))
    with Client() as client:
        assert await asyncio.to_thread(client.get, "/v1/peers") == {"peers": []}
    async with AsyncClient() as waiting:
        assert await waiting.get("/v1/peers") == {"peers": []}


def test_verifier_sends_the_shells_token_only_to_the_shells_node(capsys, monkeypatch, serve, authority, tmp_path):
    certificate = write_certificate(tmp_path, "node", hosts=["127.0.0.1"], signer=authority)
    own, other = serve(certificate), serve(certificate)
    monkeypatch.setenv("LEDGERCTL_URL", own)
    monkeypatch.setenv("LEDGERCTL_TOKEN", "lt_shell")
    for url, expected in ((own, "Bearer lt_shell"), (other, None)):
        Peers.tokens.clear()
        run(capsys, monkeypatch, verify.main, "chain", url, "--ca-file", str(authority.certificate))
        assert set(Peers.tokens) == {expected}


def test_feed_reports_an_untrusted_certificate_and_unsent_records(serve: Serve, tmp_path: Path) -> None:
    url = serve(write_certificate(tmp_path, "agent", hosts=["127.0.0.1"]))
    command = [sys.executable, "-m", "ledgerd.cli.ledgerctl", "feed", "kamailio", "--url", url]
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    done = subprocess.run(command, input="{}", capture_output=True, text=True, env=environment, check=False, timeout=90)
    assert done.returncode == 1
    for words in (
        "1 were not submitted",
        "found: CN=agent for 127.0.0.1, signed by itself",
        "--ca-file FILE",
        "Resubmit the",
    ):
        assert words in done.stderr


async def test_an_agent_logs_whose_certificate_its_node_has(serve: Serve, tmp_path: Path) -> None:
    url = serve(write_certificate(tmp_path, "node", hosts=["127.0.0.1"]))
    with capture_logs() as logs:
        async with agent_on(configure(tmp_path, url)) as (_, proxy):
            await proxy.post(cdr(1))
            await until(lambda: any(line["event"] == "delivery failed, records kept" for line in logs))
    (line, *_) = (line for line in logs if line["event"] == "delivery failed, records kept")
    assert re.fullmatch(
        r"the certificate is not trusted: self-signed certificate \(found CN=node for 127\.0\.0\.1, signed by itself, "
        r"valid .+ to .+\)\. Use --ca-file FILE to trust a certificate authority .+",
        line["why"],
    )


def test_plain_certificates_of_a_named_authority_are_accepted(
    capsys, monkeypatch, serve: Serve, authority: Pair, tmp_path
) -> None:
    """Python demands key identifiers and a key usage, which the certificates of these tests lack."""
    url = serve(write_certificate(tmp_path, "node", hosts=["127.0.0.1"], signer=authority))
    make, words = ssl.create_default_context, ["show", "peers", "--url", url]

    assert run(capsys, monkeypatch, ledgerctl.main, *words, "--ca-file", str(authority.certificate)) == (
        "no peers\n",
        "",
    )
    with Client(url, ca_file=authority.certificate) as client:
        assert client.get("/v1/peers") == {"peers": []}
    # An authority of the system, which nobody named.
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.delenv(name)
    monkeypatch.setattr(ssl, "create_default_context", lambda **_: make(cafile=authority.certificate))
    _, error = run(capsys, monkeypatch, ledgerctl.main, *words)
    assert re.search(r"the certificate is not trusted: (Missing Authority Key|CA cert does not include key)", error)
    assert (
        "Python accepts this kind of certificate only if you specify its certificate authority with --ca-file" in error
    )


def test_a_file_without_authorities_is_refused(capsys, monkeypatch, tmp_path: Path) -> None:
    (tmp_path / "text").write_text("no PEM")
    for name, what in (("text", "no certificates found"), ("missing", "cannot be read: No such file or directory")):
        words = ["show", "peers", "--ca-file", str(tmp_path / name)]
        _, error = run(capsys, monkeypatch, ledgerctl.main, *words)
        assert error.startswith(f"error: {what}\n  where: --ca-file {tmp_path / name}\n")
