"""The commands of "Operate a node", typed on one of four real nodes. The test stands in for systemd and Kamailio."""

import json
import os
import re
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from msgspec.structs import replace

from ledgerd.base.runtime.clock import now_ms
from ledgerd.remote import ApiFault, Client
from ledgerd.setup.cluster import make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from tests.integration.documented_commands import blocks_of, logical_lines
from tests.kits.waiting import WAIT_S, wait_until

pytestmark = pytest.mark.usefixtures("token_for_reading")

PAGES = ("docs/operate/node.md", "docs/operate/backup.md", "docs/operate/keys.md")
PROGRAMS = Path(sys.executable).parent
NEEDS_OTHER_USERS = re.compile(r"chown |install -d -o |journalctl ")


class Member:
    """A node's process, and a shell on its machine, whose root directory is ``root``."""

    def __init__(self, place, root):
        self.place = place
        self.root = root
        self.config = place.config
        self.process = None

    def start(self):
        with (self.root / f"{self.place.member_id}.log").open("a") as log:
            self.process = subprocess.Popen([PROGRAMS / "ledgerd", "--config", self.config], stdout=log, stderr=log)

    def stop(self):
        if self.process is not None:
            self.process.terminate()
            self.process.wait(WAIT_S)

    def get(self, path):
        with suppress(ApiFault):
            return Client(self.place.url, self.place.token).get(path)

    def wait_in_step(self):
        wait_until("the node is in step", lambda: (self.get("/healthz") or {}).get("status") == "ok")

    def wait_for_records(self, count):
        wait_until(f"{count} records", lambda: len((self.get("/v1/records") or {}).get("records", ())) == count)

    def in_root(self, text):
        text = re.sub(r"/(etc|var|mnt)/", rf"{self.root}/\1/", text)
        return text.replace("http://127.0.0.1:8080", self.place.url)

    def type(self, section, number=0):
        block = [block for page in PAGES for block in blocks_of(page) if block.section == section][number]
        environment = {
            "PATH": f"{PROGRAMS}{os.pathsep}{os.environ['PATH']}",
            "HOME": str(self.root),
            "LEDGERD_HOME": self.in_root("/etc/ledgerd"),
            "LEDGERCTL_URL": self.place.url,
            "LEDGERCTL_TOKEN": self.place.token,
        }
        directory = self.root
        printed = ""
        for line in map(self.in_root, logical_lines(block.commands)):
            if line.startswith("systemctl"):
                self.stop()
                if " stop " not in line:
                    self.start()
                    self.wait_in_step()
            elif line.startswith("cd "):
                directory = line.removeprefix("cd ")
            elif not NEEDS_OTHER_USERS.match(line):
                done = subprocess.run(
                    line, shell=True, cwd=directory, env=environment, capture_output=True, text=True, check=False
                )
                # On a busy machine, the doctor warns of missed slots.
                assert done.returncode in ({0, 3} if "doctor" in line else {0}), (line, done.stdout, done.stderr)
                printed += done.stdout + done.stderr
        return printed


def install(member, genesis_file):
    """Put a member's files where the Debian package has them."""
    etc = member.root / "etc/ledgerd"
    shutil.copytree(member.place.home, etc)
    shutil.copy(genesis_file, etc)
    for directory in ("mnt/backup", "mnt/offline", "var/lib", "var/spool/kamailio"):
        (member.root / directory).mkdir(parents=True)
    (etc / "govern.pem").rename(member.root / "mnt/offline/govern.pem")
    text = member.config.read_text().replace(str(member.place.data), f"{member.root}/var/lib/ledgerd")
    member.config = etc / "node.toml"
    member.config.write_text(text.replace(str(member.place.home), str(etc)).replace(str(genesis_file.parent), str(etc)))


def leave_unsent_cdr(member, number):
    end_s = time.time() - 100 * number
    cdr = {"call_id": f"{number}@example.com", "from_tag": "1", "sip_code": "200"}
    with (member.root / "var/spool/kamailio/unsent.jsonl").open("a") as file:
        file.write(json.dumps(cdr | {"start_time": str(end_s - 60), "end_time": str(end_s)}) + "\n")


def connect_spool(member):
    spool = member.root / "var/spool/kamailio/unsent.jsonl"
    command = [PROGRAMS / "ledgerctl", "connect", spool, "--source", "kamailio", "--config", member.config]
    subprocess.run(command, capture_output=True, check=True)


@pytest.mark.timeout(600)
def test_a_node_goes_through_a_rotation_a_lost_disk_and_a_repair(tmp_path):
    parameters = replace(DEFAULT_PARAMETERS, heartbeat_slots=3)
    names = ["alpha", "beta", "gamma", "delta"]
    cluster = make_cluster(tmp_path / "net", names, genesis_time_ms=now_ms(), parameters=parameters)
    members = [Member(place, tmp_path) for place in cluster.nodes]
    alpha, beta, *_ = members
    install(alpha, cluster.genesis_file)
    with ExitStack() as stack:
        for member in members:
            stack.callback(member.stop)
        for member in members[1:]:
            member.start()
        alpha.type("Run it as a service")
        for member in members:
            member.wait_in_step()
        wait_until("all vote", lambda: all(m.get("/v1/status")["signing"]["state"] == "clear" for m in members))
        assert "in-step" in alpha.type("Run it as a service", 1)
        assert "lt_" in alpha.type("Run it as a service", 2)

        alpha.stop()
        leave_unsent_cdr(alpha, 1)
        connect_spool(alpha)
        alpha.start()
        alpha.wait_for_records(1)
        assert "alpha" in alpha.type("Record calls")

        assert "replaces" in alpha.type("Change the submit key")

        printed = alpha.type("Back up")
        assert ("verified" in printed, "warning" in printed) == (True, False)
        alpha.stop()
        alpha.type("Restore")
        leave_unsent_cdr(alpha, 2)
        beta.wait_for_records(2)

        alpha.type("Repair the store")
        leave_unsent_cdr(alpha, 3)
        alpha.wait_for_records(3)
