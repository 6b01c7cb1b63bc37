"""The tutorials work as typed, on one or two machines (linked network namespaces)."""

import os
import re
import shutil
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.integration.documented_commands import ROOT, blocks_of, logical_lines
from tests.kits.carrier_kit import CLOCK_VARIABLES
from tests.kits.waiting import wait_until

PAGE = "docs/start/two-carriers.md"
ADDRESSES = {"alpha": "192.0.2.1", "beta": "192.0.2.2"}
TIMEOUT_S = 120
CALLS = [("+442079460101", 60), ("+447700900051", 600), ("+447700900052", 120)]
"""Called number and seconds. By examples/settlement/rates.csv they cost 0.012 + 0.85 + 0.17 EUR."""


def commands_of(section):
    """Return the commands of a section, each with the carrier that types it."""
    blocks = [logical_lines(block.commands) for block in blocks_of(PAGE) if block.section == section]
    return [(lines[0].removeprefix("# "), command) for lines in blocks for command in lines[1:]]


def wait_for(condition, describe):
    return wait_until(describe, condition, TIMEOUT_S, pause_max_s=0.2)


@contextmanager
def namespace(*prefix):
    """Yield the process id and the command prefix of a new network namespace."""
    with subprocess.Popen(
        [*prefix, "sh", "-c", "echo; read _"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as holder:
        assert holder.stdout.readline() == b"\n"
        yield holder.pid, ["nsenter", "--target", str(holder.pid), "--user", "--net", "--preserve-credentials"]


class Machine:
    def __init__(self, folder, prefix, stack):
        folder.mkdir()
        self.folder, self.prefix, self.stack, self.logs = folder, prefix, stack, {}
        path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"], "/usr/sbin"])
        self.environment = {"HOME": str(folder), "PATH": path, "TZ": "UTC", "LANG": "C.UTF-8", **CLOCK_VARIABLES}
        self.environment["PYTHONPATH"] = str(ROOT)  # this working copy, even if another one is installed

    def start(self, command):
        with (self.folder / f"{len(self.logs)}.log").open("w") as log:
            process = subprocess.Popen(
                [*self.prefix, "bash", "-c", command],
                cwd=self.folder,
                env=self.environment,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        self.logs[process] = Path(log.name)
        self.stack.enter_context(process)
        self.stack.callback(self._kill, process)
        return process

    def _kill(self, process):
        if process.poll() is None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

    def everything(self):
        return "\n".join(log.read_text() for log in self.logs.values())

    def read(self, process, pattern):
        return wait_for(lambda: re.search(pattern, self.logs[process].read_text()), self.everything)[1]

    def finish(self, process):
        wait_for(lambda: process.poll() is not None, self.everything)
        assert process.returncode == 0, self.everything()
        return self.logs[process].read_text()

    def run(self, command):
        return self.finish(self.start(command))

    def run_when_in_step(self, command):
        """Run a command that follows the partner's. A test types faster than this side's node may see that one."""

        def attempt():
            process = self.start(command)
            return process if process.wait(TIMEOUT_S) == 0 else None

        return self.finish(wait_for(attempt, self.everything))


@pytest.fixture
def machines(tmp_path):
    tools = all(shutil.which(name, path=os.environ["PATH"] + ":/usr/sbin") for name in ("unshare", "nsenter", "ip"))
    if not tools or subprocess.run(["unshare", "-rn", "true"], check=False, capture_output=True).returncode:
        pytest.skip("cannot create a network namespace")
    with ExitStack() as stack:
        _, enter_alpha = stack.enter_context(namespace("unshare", "-rn"))
        beta_pid, enter_beta = stack.enter_context(namespace(*enter_alpha, "unshare", "-n"))
        made = {
            "alpha": Machine(tmp_path / "alpha", enter_alpha, stack),
            "beta": Machine(tmp_path / "beta", enter_beta, stack),
        }
        made["alpha"].run(f"ip link add eth0 type veth peer name eth0 netns {beta_pid}")
        for name, machine in made.items():
            machine.run(f"ip link set lo up && ip addr add {ADDRESSES[name]}/24 dev eth0 && ip link set eth0 up")
        yield made


def write_cdrs(file, day, channel, destination):
    """Write Asterisk's Master.csv with CALLS, and a call that has nothing to do with the partner."""
    rows = [(number, seconds, channel, destination) for number, seconds in CALLS] + [("+4930901820", 99, "100", "101")]
    append_cdrs(file, day + timedelta(hours=9), rows)


def append_cdrs(file, first_start, rows):
    """Add a call an hour to Master.csv. A row has the called number, the seconds and the two channels."""
    with file.open("a") as output:
        for index, (number, seconds, source, target) in enumerate(rows):
            start = first_start + timedelta(hours=index)
            times = [f"{start + timedelta(seconds=offset):%Y-%m-%d %H:%M:%S}" for offset in (0, 5, 5 + seconds)]
            texts = [
                "",
                "+442079460999",
                number,
                "default",
                "",
                f"PJSIP/{source}-0000000{index}",
                f"PJSIP/{target}-000000a{index}",
            ]
            cells = ",".join(f'"{text}"' for text in [*texts, "Dial", "", *times])
            output.write(
                f'{cells},{seconds + 5},{seconds},"ANSWERED","DOCUMENTATION","{start.timestamp():.0f}.{index}",""\n'
            )


def pair(alpha, beta, invite, join):
    """Run both commands, and confirm when both show the same fingerprint."""
    inviting = alpha.start(invite)
    joining = beta.start(join.replace("CODE", alpha.read(inviting, r"ledgerctl join (\w+)\n")))
    sides = [(alpha, inviting), (beta, joining)]
    ours, theirs = (machine.read(process, r"Fingerprint: ([\d ]{29})\n") for machine, process in sides)
    assert ours == theirs
    for _, process in sides:
        process.stdin.write(b"y\n")
        process.stdin.flush()
    for machine, process in sides:
        machine.finish(process)


def start_of_yesterday():
    """Shortly before midnight, wait for the new day, so that "yesterday" keeps its meaning during the test."""
    now = datetime.now(UTC)
    today = (now + timedelta(minutes=2)).replace(hour=0, minute=0, second=0, microsecond=0)
    time.sleep(max(0, (today - now).total_seconds()))
    return today - timedelta(days=1)


def wait_until_compared(machine, partner):
    """Wait as the page says, until the calls of both sides are there."""
    agreed = re.compile(r"According to our records, .* 1\.03 EUR\.\nAccording to theirs, .* 1\.03 EUR")
    wait_for(lambda: agreed.search(machine.run(f"ledgerctl account {partner} yesterday")), machine.everything)


def check_the_documented_difference(alpha, beta, start):
    """Report one call as 600 and as 660 seconds, and wait until each carrier prints what the page shows."""
    append_cdrs(alpha.folder / "Master.csv", start, [("+447700900051", 600, "office", "beta")])
    append_cdrs(beta.folder / "Master.csv", start, [("+447700900051", 660, "alpha", "customer")])
    (block,) = (block for block in blocks_of("docs/start/two-carriers.md") if block.section == "See a difference")
    shown = re.sub(r"\d{4}-\d\d-\d\d [\d:]{8}", f"{start:%Y-%m-%d %H:%M:%S}", block.answer)
    assert wait_for_difference(alpha, block.commands) == shown
    mirrored = "alpha    differs: talk  incoming   United Kingdom Mobile  660 s  600 s   -0.0850 EUR"
    assert wait_for_difference(beta, "ledgerctl differences alpha").endswith(f"{start:%H:%M:%S}  {mirrored}")


def wait_for_difference(machine, command):
    """Return what the command prints once it lists a call that both have recorded."""

    def attempt():
        printed = machine.run(command)
        return printed.rstrip() if "differs" in printed else None

    return wait_for(attempt, machine.everything)


def test_the_page_has_at_most_twelve_commands_and_writes_no_file():
    commands = [command for _, command in commands_of("Steps")]
    assert 0 < len(commands) <= 12
    assert [command for command in commands if not re.fullmatch(r"ledger[^;|<>$&]+( &)?", command)] == []


def test_two_carriers_reach_an_agreed_balance(machines):
    alpha, beta = machines.values()
    midnight = start_of_yesterday()
    write_cdrs(alpha.folder / "Master.csv", midnight, "office", "beta")
    write_cdrs(beta.folder / "Master.csv", midnight, "alpha", "customer")
    shutil.copy(ROOT / "examples/settlement/rates.csv", alpha.folder / "beta-rates.csv")
    printed, steps = "", iter(commands_of("Steps"))
    for name, command in steps:
        if command.endswith("&"):
            machines[name].start(command.removesuffix("&"))
        elif " invite " in command:
            pair(alpha, beta, command, next(steps)[1])
        else:
            if "statement send" in command:
                wait_until_compared(alpha, "beta")
                wait_until_compared(beta, "alpha")
                assert "1 call (1.7 minutes) on unassigned trunks" in alpha.run(f"! {command}")
                own_trunks = re.search(r"`(ledgerctl trunks add alpha .*)`", (ROOT / PAGE).read_text())[1]
                for own_name, machine in machines.items():
                    machine.run(own_trunks.replace("alpha", own_name))
            terms = re.search(r"agreement accept alpha (\w+)", printed)
            is_settlement = command.startswith(("ledgerctl agreement", "ledgerctl statement"))
            run = machines[name].run_when_in_step if is_settlement else machines[name].run
            printed = run(command.replace("TERMS", terms[1] if terms else ""))
    assert "alpha pays beta 1.03 EUR" in printed

    (alpha.folder / ".ledgerd/govern.pem").rename(alpha.folder / "offline.pem")
    status, token, account, audit = (alpha.run(command) for _, command in commands_of("Other commands"))
    assert "alpha" in status
    assert token.startswith("lt_")
    assert re.search(r"agreed +alpha pays beta 1\.03 EUR", account)
    assert f"{2 * len(CALLS)} records" in audit
    unsigned = "LEDGERD_HOME=/dev/null ledgerctl records --url http://127.0.0.1:8080/chains/beta"
    assert "token" in alpha.run(f"! {unsigned}")
    alpha.run(f"echo {token.strip()} > token && {unsigned} --token-file token")

    check_the_documented_difference(alpha, beta, midnight + timedelta(hours=15))


UPLOAD = """
import base64, json, pathlib, urllib.request
token = pathlib.Path(".ledgerd/admin.token").read_text().strip()
def ask(path, body=None):
    headers = {"Authorization": "Bearer " + token, "Content-Type": "application/json"}
    request = urllib.request.Request("http://127.0.0.1:8080/v1/" + path, body and json.dumps(body).encode(), headers)
    return json.load(urllib.request.urlopen(request))
assert "189.00" in ask("money")["totals"][0]["running"].values()
assert ask("reconciliation")["items"] == []
file = {"name": "beta-invoice.csv", "data": base64.b64encode(pathlib.Path("beta-invoice.csv").read_bytes()).decode()}
check = ask("chains/beta-own/invoice-checks", {"partner": "beta", "file": file})["check"]
print(check["state"], check["difference"], *ask("money")["totals"][0]["in_doubt"].values())
"""
"""What the browser does in the last steps of the first tutorial."""


def test_a_carrier_alone_checks_its_first_invoice(machines):
    alpha, page = machines["alpha"], "docs/start/first-invoice.md"
    (alpha.folder / "examples").symlink_to(ROOT / "examples")
    (alpha.folder / "upload.py").write_text(UPLOAD)
    for command in (
        line for block in blocks_of(page) if block.section == "Steps" for line in logical_lines(block.commands)
    ):
        if command.endswith("&"):
            alpha.start(command.removesuffix("&"))
        else:
            alpha.run(command)
    # 700 minutes to each destination, at 0.02, 0.11 and 0.14 EUR; the last is invoiced at 0.17 EUR.
    assert alpha.run_when_in_step("python3 upload.py") == "disputed 21.00 21.00 0.00\n"
    assert all(f"{amount} EUR" in (ROOT / page).read_text() for amount in ("189.00", "21.00"))


def test_a_newcomer_connects_a_platform_to_the_service(machines):
    alpha = machines["alpha"]
    write_cdrs(alpha.folder / "Master.csv", start_of_yesterday(), "office", "beta")
    (block,) = blocks_of("docs/connect/connect.md")
    *set_up, serve = logical_lines(block.commands.replace("/var/log/asterisk/cdr-csv/", ""))
    for command in set_up:
        alpha.run(command)
    alpha.start(serve.removesuffix("&"))
    wait_for(lambda: "PJSIP/beta" in alpha.run_when_in_step("ledgerctl trunks list"), alpha.everything)


def test_the_call_from_the_tutorials_program_is_billed(machines):
    alpha = machines["alpha"]
    page = "docs/start/first-invoice.md"
    text = (ROOT / page).read_text()
    (alpha.folder / "examples").symlink_to(ROOT / "examples")
    (alpha.folder / "program.py").write_text(re.search(r"^```python\n(.*?)^```", text, re.MULTILINE | re.DOTALL)[1])
    (block,) = (block for block in blocks_of(page) if block.section == "Price a call from Python")
    *set_up, serve = logical_lines(block.commands)
    for command in set_up:
        alpha.run(command)
    alpha.read(alpha.start(serve.removesuffix("&")), r"(http://127.0.0.1:8080/)\n")
    # The service prints its URL before its chains have started, and the client waits for them.
    assert re.fullmatch(
        r"(trying again: beta-own: this chain is not running.*\n)*final\n", alpha.run("python3 program.py")
    )
    command, balance = re.search(r"`(ledgerctl account beta)` shows `(.*?)`", text).groups()
    assert balance == "alpha pays beta 0.85 EUR"  # ten minutes at 0.085 EUR
    wait_for(lambda: balance in alpha.run_when_in_step(command), alpha.everything)
    mos, wh, grams = re.search(r"MOS of (\S+) and .* (\S+) Wh and (\S+) g CO2e", text).groups()
    # The traffic is summed after the account has the call, and the command waits only briefly for that.
    figures = re.compile(rf"(?s)total .* {mos} .*total .* {wh} +{grams}\n")
    wait_for(lambda: figures.search(alpha.run("ledgerctl traffic")), alpha.everything)
