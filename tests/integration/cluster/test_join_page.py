"""Four members found a chain with the commands of docs/start/join.md, admit a fifth, and one misses a key rotation."""

import json
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import ExitStack, chdir, suppress
from pathlib import Path

import pytest
from typer.testing import CliRunner

from ledgerd.cli import ledgerctl
from ledgerd.remote import ApiFault, Client
from ledgerd.setup.free_ports import free_ports
from tests.integration.documented_commands import blocks_of, logical_lines
from tests.kits.waiting import WAIT_S, wait_until

pytestmark = pytest.mark.usefixtures("token_for_reading")

FINGERPRINT = re.compile(r"(?:\d{4} ){5}\d{4}")


class Member:
    """A member's machine, with its node's directory and the directory in which its operator works."""

    def __init__(self, name, root):
        self.name = name
        self.home = root / name / "etc"
        self.desk = root / name / "desk"
        self.desk.mkdir(parents=True)
        self.port, self.api_port = free_ports(2)
        self.process = None

    def run(self, line):
        with chdir(self.desk):
            words = shlex.split(line.replace("\\\n", ""))[1:]
            result = CliRunner().invoke(ledgerctl.app, words, input="y\n", env={"LEDGERD_HOME": str(self.home)})
        is_examination = words[0] == "doctor" and isinstance(result.exception, SystemExit)
        assert result.exit_code == 0 or is_examination, (line, result.output, result.exception)
        return result.output

    def type(self, section, number=0, proposal=""):
        block = [block for block in blocks_of("docs/start/join.md") if block.section == section][number]
        addresses = f"127.0.0.1:{self.port} --listen 127.0.0.1:{self.port} --api 127.0.0.1:{self.api_port}"
        printed = ""
        for line in logical_lines(block.commands):
            if line.startswith("systemctl"):
                self.start()
                continue
            own = re.sub(r"(?<=init )alpha|(?<=govern-)\w+", self.name, line)
            printed += self.run(own.replace("ledger.alpha.example", addresses).replace("3f21c0", proposal))
        return printed

    def start(self, *options):
        command = [Path(sys.executable).with_name("ledgerd"), "--config", self.home / "node.toml", *options]
        with (self.desk / "log").open("a") as log:
            self.process = subprocess.Popen([*command, "--records-table", "off"], stdout=log, stderr=log)
        wait_until((self.desk / "log").read_text, self.status)

    def stop(self):
        if self.process is not None:
            self.process.terminate()
            self.process.wait(WAIT_S)

    def status(self):
        with suppress(ApiFault):
            token = (self.home / "token").read_text().strip()
            return Client(f"http://127.0.0.1:{self.api_port}", token).get("/v1/status")

    def wait_in_step(self):
        wait_until((self.desk / "log").read_text, lambda: self.status()["sync"]["state"] == "in-step")


@pytest.mark.timeout(600)
def test_four_members_found_a_chain_and_admit_a_fifth(tmp_path):
    members = [Member(name, tmp_path) for name in ("alpha", "beta", "gamma", "delta", "epsilon")]
    alpha, beta, gamma, _, epsilon = members
    with ExitStack() as stack:
        fingerprints = []
        for member in members:
            stack.callback(member.stop)
            fingerprints += FINGERPRINT.findall(member.type("Create your node"))
            with suppress(shutil.SameFileError):
                shutil.copy(member.desk / f"{member.name}.member.json", alpha.desk)
        assert FINGERPRINT.findall(alpha.type("Found a chain")) == fingerprints[:4]

        for member in members[1:]:
            shutil.copy(alpha.desk / "genesis.json", member.desk)
        for member in members[:4]:
            assert f"as the founding member {member.name}" in member.type("Join a chain")
        printed = epsilon.type("Join a chain")
        assert "not in this genesis file" in printed
        assert "Ask the members to admit" in printed
        for member in members[:4]:
            member.wait_in_step()

        printed = alpha.type("Admit a member")
        assert set(FINGERPRINT.findall(printed)) == {fingerprints[4]}
        proposal = re.search(r"ledgerctl approve (\w{16})", printed)[1]
        for member in (beta, gamma):
            wait_until("the proposal is open", lambda member=member: proposal in member.run("ledgerctl proposals"))
            printed = member.type("Admit a member", 1, proposal)
        assert "Applied" in printed
        wait_until("epsilon is a member", lambda: epsilon.status()["member_id"] == "epsilon")
        epsilon.wait_in_step()
        findings = json.loads(epsilon.run("ledgerctl doctor --json"))["findings"]
        assert {finding["level"] for finding in findings if finding["check"] in {"chain", "sync"}} == {"ok"}

        # The old key is revoked while its node is stopped, as the manual advises for a stolen key.
        epsilon.stop()
        epsilon.run("ledgerctl keygen next.pem")
        keys = f"{epsilon.home}/node.pub {epsilon.desk}/next.pub --governance-key {epsilon.desk}/govern-epsilon.pem"
        height = int(re.search(r"final at height (\d+)", alpha.run(f"ledgerctl key rotate {keys}"))[1])
        epsilon.start("--next-key", epsilon.desk / "next.pem")
        wait_until("epsilon has its rotation", lambda: epsilon.status()["final"]["height"] >= height)
