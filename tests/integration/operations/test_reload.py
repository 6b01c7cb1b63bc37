"""A running node reloads tokens automatically, and its certificate and log level on SIGHUP."""

import json
import os
import signal
import socket
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from harness.local_processes import LocalNode, stop_all

from ledgerd.base.runtime.keyfile import edit_tokens, new_token
from ledgerd.setup.cluster import make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from tests.integration.cluster_kit import WarmNode, wall_ms
from tests.kits.tls_kit import write_certificate
from tests.kits.waiting import wait_until


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNode]:
    """Return a node that serves peers with a certificate named ``first``."""
    folder = tmp_path_factory.mktemp("reload")
    cluster = make_cluster(folder / "net", ("solo",), genesis_time_ms=wall_ms(), parameters=DEFAULT_PARAMETERS)
    place = cluster.nodes[0]
    tls = write_certificate(place.home, "first")
    config = place.home / "node.toml"
    config.write_text(f'tls_certificate = "{tls.certificate}"\ntls_key = "{tls.key}"\n{config.read_text()}')
    made = WarmNode(place)
    try:
        made.start()
        made.wait_ready()
        yield made
    finally:
        stop_all([made])


def status_with(node: LocalNode, token: str) -> int:
    """Hand in nothing; return what that is answered."""
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    request = urllib.request.Request(f"{node.place.url}/v1/records", data=b"[]", headers=headers)
    try:
        with urllib.request.urlopen(request, timeout=30) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        return error.code


def certificate_of(node: LocalNode) -> str:
    """Return whose certificate peers are shown."""
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with (
        socket.create_connection((node.place.listen.host, node.place.listen.port), timeout=30) as plain,
        context.wrap_socket(plain) as wrapped,
    ):
        return x509.load_der_x509_certificate(wrapped.getpeercert(binary_form=True) or b"").subject.rfc4514_string()


def events(node: LocalNode) -> list[dict[str, Any]]:
    """Return what is in its log of what was read again."""
    # Without a line that is being written.
    lines = (node.place.home / "ledgerd.log").read_text().rpartition("\n")[0].splitlines()
    return [event for event in map(json.loads, lines) if event.get("part") in {"reload", "tokens"}]


def hang_up(node: LocalNode) -> dict[str, Any]:
    """Send SIGHUP; return what the node says of it."""
    before = len(events(node))
    assert node.process is not None
    node.process.send_signal(signal.SIGHUP)
    wait_until("the node has heard", lambda: len(events(node)) > before)
    return events(node)[before]


def test_added_and_removed_tokens_apply_without_a_restart(node: LocalNode) -> None:
    file = node.place.home / "tokens.json"
    text, token = new_token("later", ["submit"])
    assert status_with(node, text) == 401
    with edit_tokens(file) as tokens:
        tokens.append(token)
    wait_until("the token is known", lambda: status_with(node, text) == 400)
    with edit_tokens(file) as tokens:
        tokens.remove(token)
    wait_until("the token is refused", lambda: status_with(node, text) == 401)
    assert text not in (node.place.home / "ledgerd.log").read_text()


def test_sighup_reloads_the_certificate_and_lists_restart_only_options(node: LocalNode) -> None:
    assert certificate_of(node) == "CN=first"
    write_certificate(node.place.home, "second")
    assert hang_up(node)["event"] == "configuration reloaded"
    assert certificate_of(node) == "CN=second"
    config = node.place.home / "node.toml"
    text = config.read_text()
    config.write_text('log_level = "debug"\nregion = "GB"\n' + text)
    said = hang_up(node)
    assert (said["event"], said["options"]) == ("configuration reloaded, some options need a restart", "region")
    config.write_text(text)


def test_failed_reload_changes_nothing(node: LocalNode) -> None:
    shown, config = certificate_of(node), node.place.home / "node.toml"
    text = config.read_text()
    config.write_text("nonsense = 1\n" + text)
    said = hang_up(node)
    assert (said["event"], said["error"].partition(" (")[0]) == (
        "configuration reload failed",
        f"{config}: nonsense: unknown option",
    )
    config.write_text(text)
    other = write_certificate(node.place.home, "third", file="other")
    key = node.place.home / "tls.key"
    kept = key.rename(key.with_suffix(".kept"))
    other.key.replace(key)
    said = hang_up(node)
    kept.replace(key)
    assert "the key does not match the certificate" in said["error"]
    assert certificate_of(node) == shown


def test_node_exits_on_sighup_when_its_terminal_is_closed(tmp_path: Path) -> None:
    """As it would if it did not heed the signal."""
    ours, theirs = os.openpty()
    command = [sys.executable, "-m", "ledgerd.cli.ledgerd", "--dev", "--data", str(tmp_path / "data")]
    command += ["--api", "127.0.0.1:0", "--listen", "127.0.0.1:0"]
    process = subprocess.Popen(command, stdin=theirs, stdout=subprocess.PIPE, stderr=theirs, start_new_session=True)
    try:
        os.close(theirs)
        assert process.stdout is not None
        assert process.stdout.readline().startswith(b"API http://")
        os.close(ours)
        process.send_signal(signal.SIGHUP)
        assert process.wait(30) == 0
    finally:
        process.kill()
        process.stdout.close()
