"""The commands that the Containerfile starts, run without a container."""

import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from ledgerd.carrier.installation.directory import Carrier
from tests.integration.documented_commands import ROOT
from tests.kits.carrier_kit import free_addresses
from tests.kits.waiting import WAIT_S

PROGRAM = [sys.executable, ROOT / "scripts" / "packaging" / "ledgerd-container"]


@pytest.fixture
def environment(tmp_path):
    addresses = zip(("LEDGERD_LISTEN", "LEDGERD_API", "LEDGERD_AGENT_LISTEN"), free_addresses(3), strict=True)
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    return {"PATH": path, "LEDGERD_HOME": str(tmp_path / "carrier"), **dict(addresses)}


def run(command, environment):
    return subprocess.run(
        [*PROGRAM, command], env=environment, capture_output=True, text=True, timeout=WAIT_S, check=False
    )


@contextmanager
def started(environment):
    with subprocess.Popen([*PROGRAM, "start"], env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert any(line.startswith("http://") for line in process.stdout)
            yield Carrier.open(Path(environment["LEDGERD_HOME"]))
            process.terminate()
            assert process.wait(WAIT_S) == 0
        finally:
            process.kill()


def test_published_api_needs_a_certificate_or_the_variable(environment):
    refused = run("start", environment | {"LEDGERD_NAME": "alpha", "LEDGERD_API": "192.0.2.1:8080"})
    assert (refused.returncode, "api_allow_plaintext" in refused.stderr) == (1, True)
    with started(environment | {"LEDGERD_API_ALLOW_PLAINTEXT": "true"}) as carrier:
        assert carrier.settings.api_allow_plaintext


def test_the_first_start_creates_the_carrier_and_later_ones_apply_the_environment(environment):
    assert "LEDGERD_NAME is required" in run("start", environment).stderr
    with started(environment | {"LEDGERD_NAME": "alpha", "LEDGERD_ENDPOINT": "192.0.2.1"}) as carrier:
        key = carrier.govern_key.read_bytes()
        assert carrier.settings.endpoint == "wss://192.0.2.1:9090"
        assert run("health", environment).returncode == 0
    stopped = run("health", environment)
    assert (stopped.returncode, stopped.stderr.startswith("unhealthy")) == (1, True)
    assert "belongs to another carrier" in run("start", environment | {"LEDGERD_NAME": "beta"}).stderr
    with started(environment | {"LEDGERD_ENDPOINT": "", "LEDGERD_ALLOWED_HOSTS": "a.example, b.example"}) as carrier:
        assert (carrier.settings.endpoint, carrier.settings.node) == ("", {"allowed_hosts": ["a.example", "b.example"]})
        assert carrier.govern_key.read_bytes() == key
