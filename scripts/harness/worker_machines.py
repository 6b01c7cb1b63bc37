"""Adds workers to a carrier with the commands of the manual, and runs ``ledgerd serve`` as a process."""

import subprocess
import sys
from pathlib import Path
from typing import Final

from harness.stage import NotHeld
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.mediation.workers.enrolment import Enrolment

TOPIC: Final = "cdrs"
PARTITIONS: Final = 6


def ledgerctl(home: Path, *words: str) -> str:
    """Run a command on a directory, and return its output. Raises NotHeld if it fails."""
    command = [str(Path(sys.executable).with_name("ledgerctl")), *words, "--home", str(home)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise NotHeld(f"ledgerctl {' '.join(words[:2])}: {done.stderr}")
    return done.stdout


def watch_topic(carrier: Carrier, broker: str, *, group: str = "") -> None:
    """Have a carrier read Kamailio's CDRs from the topic, by default in the consumer group that its name gives."""
    with carrier.agent_config.open("a") as file:
        file.write(f'[watch.cdrs]\ntopic = "kafka://{broker}/{TOPIC}"\nsource = "kamailio"\n')
        if group:
            file.write(f'group = "{group}"\n')


def enrol_worker(carrier: Carrier, home: Path, *, with_rates: bool = True) -> None:
    """Make a directory that of a worker with its name. The service must be running."""
    # Release 1.3, which benchmarks can be compared with, lacks the option.
    options = ["--with-rates"] if with_rates and "with_rates" in Enrolment.__struct_fields__ else []
    code = ledgerctl(carrier.path, "worker", "invite", home.name, *options).split()[-1]
    ledgerctl(home, "worker", "join", code)


def start_serving(home: Path) -> subprocess.Popen[bytes]:
    """Start a service or a worker, with its log beside its directory."""
    with home.with_suffix(".log").open("ab") as log:
        command = [sys.executable, "-m", "ledgerd.cli.ledgerd", "serve", "--home", str(home)]
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
