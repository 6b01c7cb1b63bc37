"""docs/operate/availability.md, typed as it stands: two machines of one carrier, and a member without a node."""

import json
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
import tomlkit
from harness.warm_start import run_program, start_speaking, trusted

from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.upkeep.standby.link import read_primary_link
from tests.integration.carrier.settling_kit import (
    PROGRAMS,
    TODAY,
    TRUNKS,
    Call,
    Party,
    agree_on_balance,
    agree_on_rates,
    cents_from_alpha,
    owed_by_alpha,
)
from tests.integration.documented_commands import blocks_of, logical_lines
from tests.kits.carrier_kit import CLOCK_VARIABLES, FAST, free_addresses, make_carrier, make_chain
from tests.kits.service_kit import Served, serving
from tests.kits.waiting import WAIT_S

DAY = TODAY - 2
API = "/chains/beta/v1"
ON_PRIMARY_1_2_0 = """ledgerctl keygen ~/.ledgerd/chains/beta/standby.pem
ledgerctl key add ~/.ledgerd/chains/beta/standby.pub --role node --chain beta
ledgerctl backup standby.backup"""
ON_STANDBY_1_2_0 = """ledgerctl restore standby.backup ~/.ledgerd
mv ~/.ledgerd/chains/beta/node.pem ~/.ledgerd/chains/beta/voting.pem
mv ~/.ledgerd/chains/beta/standby.pem ~/.ledgerd/chains/beta/node.pem"""
TAKE_OVER_1_2_0 = """cat >> ~/.ledgerd/chains/beta/chain.toml <<END
[node]
next_key = "$HOME/.ledgerd/chains/beta/voting.pem"
END"""


def commands_of(section):
    return [block.commands for block in blocks_of("docs/operate/availability.md") if block.section == section]


def shell(folder, commands):
    """Return the arguments of a shell that runs commands as the user whose home is ``folder``."""
    folder.mkdir(exist_ok=True)
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    environment = {"HOME": str(folder), "PATH": path, "LANG": "C.UTF-8", **CLOCK_VARIABLES}
    return {"args": ["bash", "-ec", commands], "cwd": folder, "env": environment, "text": True}


def type_in(folder, commands):
    """Run commands, and return what they printed. A block without one of PROGRAMS is given to a shell as a whole."""
    lines = logical_lines(commands)
    has_program = any(line.split()[0] in PROGRAMS for line in lines)
    return "".join(type_line(folder, line) for line in (lines if has_program else [commands]))


def type_line(folder, line):
    """Run a command. One of PROGRAMS is started as a fork, with the arguments that the shell would give it."""
    program, _, rest = line.partition(" ")
    if program in PROGRAMS:
        arguments, _, output = rest.partition(" > ")
        words = run_shell(folder, f"printf '%s\\n' {arguments}").splitlines()
        environment = shell(folder, line)["env"] | trusted()  # or it would need a cold start
        done = run_program(PROGRAMS[program], *words, environment=environment, folder=folder, timeout=3 * WAIT_S)
        assert done.returncode == 0, done.stdout + done.stderr
        if output:
            (folder / output.strip()).write_text(done.stdout)
        return done.stdout
    return run_shell(folder, line)


def run_shell(folder, commands):
    done = subprocess.run(**shell(folder, commands), capture_output=True, timeout=3 * WAIT_S, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def make_home(folder, name, **settings):
    """Create a carrier in ``folder/.ledgerd``."""
    folder.mkdir()
    return Carrier.open(make_carrier(folder, name, **settings).path.rename(folder / ".ledgerd"))


def start_serving(home, stack):
    """Start ``ledgerd serve`` without waiting for its service; return the process and its log."""
    log = home.parent / "serve.log"
    errors = stack.enter_context(log.open("ab"))
    process = stack.enter_context(start_speaking("ledgerd.cli.ledgerd", "serve", "--home", home, log=errors))
    stack.callback(process.kill)
    return process, log


@pytest.mark.parametrize("is_killed", [True, False])
def test_a_standby_follows_and_takes_over_and_the_old_primary_stays_down(tmp_path, is_killed):
    settings, folder = {"settlement": {"wait": 1}}, tmp_path / "standby"
    carriers = make_home(tmp_path / "primary", "alpha", **settings), make_carrier(tmp_path, "beta", **settings)
    parameters = msgspec.structs.replace(FAST, epoch_slots=100_000, heartbeat_slots=10)
    make_chain(*carriers, parameters=parameters, partners=TRUNKS)
    calls, home = [Call(DAY, seconds, "alpha", 60_000 * seconds) for seconds in range(1, 301)], folder / ".ledgerd"
    (invite, join), (promote,) = commands_of("Set up the standby"), commands_of("Take over")
    with ExitStack() as stack:
        primary, beta = (Party(carrier, stack) for carrier in carriers)
        for party in (primary, beta):
            party.start()
        beta.wait_until_running("alpha")
        primary.wait_until_running("beta")
        type_in(folder, join.replace("CODE", type_in(tmp_path / "primary", invite).split()[-1]))
        process, log = start_serving(home, stack)
        beta.run("ledgerctl", "agreement", "mailbox")
        agree_on_rates(primary, beta, DAY)
        primary.service.until(lambda: primary.service.chain("beta")["agreements"])
        beta.send(calls)
        primary.send(calls[:100])
        # The copy is made while calls are on their way.
        sent_ms, unsent = now_ms(), calls[100:]
        while unsent and read_primary_link(home).copied_ms <= sent_ms:
            primary.send([unsent.pop()])
            time.sleep(0.05)
        primary.service.until(lambda: read_primary_link(home).copied_ms > sent_ms)
        assert "behind" in type_in(folder, "ledgerctl doctor")
        if is_killed:
            primary.stop(kill=True)
            with pytest.raises(AssertionError, match="may still be signing"):
                type_in(folder, promote)
            assert "may lack" in type_in(folder, f"{promote.strip()} --primary-is-off")
        else:
            assert "Nothing was lost" in type_in(folder, promote)
            assert primary.service.process.wait(WAIT_S) == 0

        assert process.stdout.readline(), log.read_text()
        standby = Party(Carrier.open(home), stack)
        standby.service = Served(standby.carrier, process, log)
        file = primary.carrier.settings_file
        ports = dict(zip(("listen", "api", "agent_listen"), free_addresses(3), strict=True))
        file.write_text(tomlkit.dumps(tomlkit.parse(file.read_text()).unwrap() | ports))
        _, old_log = start_serving(file.parent, stack)
        standby.service.until(lambda: "waiting for the standby" in old_log.read_text())
        standby.send(calls[100:] if is_killed else [calls[0], *unsent])
        standby.wait_for_calls("beta", (DAY, DAY), len(calls), len(calls))
        standby.run("ledgerctl", "books", "confirm", "--yes")
        assert cents_from_alpha(agree_on_balance(standby, beta, [DAY])["payments"]) == owed_by_alpha(calls)
        assert beta.service.get("/chains/alpha/v1/evidence")["evidence"] == []
        assert "chain started" not in old_log.read_text()


def set_up_standby(primary, folder, stack):
    type_in(primary.carrier.path.parent, ON_PRIMARY_1_2_0)
    folder.mkdir()
    shutil.copy(primary.carrier.path.parent / "standby.backup", folder)
    type_in(folder, ON_STANDBY_1_2_0)
    type_in(folder, "ledgerctl books confirm --yes")
    # Both machines are this one, so the ports differ too.
    file = folder / ".ledgerd" / "carrier.toml"
    ports = dict(zip(("listen", "api", "agent_listen"), free_addresses(3), strict=True))
    file.write_text(tomlkit.dumps(tomlkit.parse(file.read_text()).unwrap() | ports | {"endpoint": ""}))
    return Party(Carrier.open(file.parent), stack)


@pytest.mark.parametrize("lost_name", ["primary", "standby"])
def test_with_a_standby_of_1_2_0_losing_either_machine_costs_no_call_and_no_number(tmp_path, lost_name):
    settings = {"settlement": {"wait": 1}}
    carriers = make_home(tmp_path / "primary", "alpha", **settings), make_carrier(tmp_path, "beta", **settings)
    # An epoch lasts for hours, so the takeover cannot have waited for its end.
    parameters = msgspec.structs.replace(FAST, epoch_slots=100_000, heartbeat_slots=10)
    make_chain(*carriers, parameters=parameters, partners=TRUNKS)
    chance = random.Random(lost_name)
    calls = [Call(DAY, seconds, chance.choice(["alpha", "beta"]), 600_000 * seconds) for seconds in range(1, 121)]
    with ExitStack() as stack:
        primary, beta = (Party(carrier, stack) for carrier in carriers)
        for party in (primary, beta):
            party.start()
        beta.wait_until_running("alpha")
        primary.wait_until_running("beta")
        beta.run("ledgerctl", "agreement", "mailbox")
        standby = set_up_standby(primary, tmp_path / "standby", stack)
        agree_on_rates(primary, beta, DAY)
        primary.service.until(lambda: primary.service.chain("beta")["agreements"])
        standby.carrier.chain().settlement.mkdir(exist_ok=True, mode=0o700)
        for name in ("keys", "links"):
            shutil.copy(primary.carrier.chain().settlement / name, standby.carrier.chain().settlement)
        standby.start()
        standby.wait_until_running("beta")
        assert len({party.carrier.chain().node_key.read_bytes() for party in (primary, standby)}) == 2
        lost, survivor = (primary, standby) if lost_name == "primary" else (standby, primary)

        # The lost machine's records count for the first calls, the survivor's for the next, and either's after that.
        beta.send(calls)
        for first, second, count in ((lost, survivor, 20), (survivor, lost, 40)):
            first.send(calls[count - 20 : count])
            beta.wait_for_calls("alpha", (DAY, DAY), len(calls), count)
            second.send(calls[count - 20 : count])
        for call in calls[40:80]:
            for party in chance.sample([lost, survivor], 2):
                party.send([call])
        lost.stop(kill=True)
        shutil.rmtree(lost.carrier.path)
        survivor.send(calls[80:])
        if survivor is standby:
            type_in(tmp_path / "standby", TAKE_OVER_1_2_0)

        beta.wait_for_calls("alpha", (DAY, DAY), len(calls), len(calls))
        survivor.wait_for_calls("beta", (DAY, DAY), len(calls), len(calls))
        survivor.service.until(lambda: survivor.service.chain("beta")["backlog"] == 0)
        assert survivor.service.chain("beta")["dead_letters"] == 0
        records = survivor.service.get(f"{API}/records?carrier=alpha&limit=1000")["records"]
        assert len(records) == len(calls)
        numbers = [f"+3314268{call.seconds:04d}" for call in calls]
        found = {find_record(survivor, number): number for number in numbers}
        assert found.keys() == {(record["tx_id"], record["index"]) for record in records}
        # A record of the lost machine commits to other salts, so it is not shown with the survivor's fields.
        shown = {place: callee for place in found if (callee := read_callee(survivor, *place))}
        assert shown.items() <= found.items()
        assert {*numbers[20:40], *numbers[80:]} <= set(shown.values())
        balance = agree_on_balance(survivor, beta, [DAY])
        assert cents_from_alpha(balance["payments"]) == owed_by_alpha(calls)
        assert beta.service.get("/chains/alpha/v1/evidence")["evidence"] == []


def read_callee(party, tx_id, index):
    private = party.service.get(f"{API}/records/{tx_id}/{index}")["private"]
    return private and private["callee"]["value"]


def find_record(party, number):
    status, found = party.service.request("POST", f"{API}/records/find", {"number": number})
    assert status == 200, found
    (record,) = found["records"]
    return record["tx_id"], record["index"]


def test_a_member_without_a_node_records_calls_and_verifies_the_chain(tmp_path):
    host, gamma = make_home(tmp_path / "host", "alpha"), tmp_path / "gamma"
    (chain,) = make_chain(host, shared="settlement-1")
    (listen,) = free_addresses(1)
    make_keys, admit, run_agent, verify = (
        commands.replace("https://host.example", host.api_url).replace("127.0.0.1:8090", listen)
        for commands in commands_of("A member without a node")
    )
    with serving(host) as service:
        type_in(gamma, make_keys)
        for file in gamma.glob("*.pub"):
            shutil.copy(file, host.path.parent)
        service.until(lambda: service.chain(chain.name).get("sync") == "in-step")
        type_in(host.path.parent, admit)
        for file in (host.path.parent / "node.token", chain.genesis_file):
            shutil.copy(file, gamma)
        log = gamma / "agent.log"
        with (
            log.open("w") as output,
            subprocess.Popen(
                **shell(gamma, run_agent), stdout=output, stderr=output, start_new_session=True
            ) as process,
        ):
            try:
                files = SimpleNamespace(platform_token=gamma / "platform.token", agent_url=f"http://{listen}")
                agent = Served(files, process, log)
                agent.until(lambda: '"ready"' in log.read_text())
                agent.post_cdrs([Call(DAY, 61).cdr("alpha")])
                path = f"/chains/{chain.name}/v1/records?carrier=gamma"
                (record,) = agent.until(lambda: service.get(path)["records"])
            finally:
                os.killpg(process.pid, signal.SIGKILL)
        assert "3314268" not in json.dumps(record)
        assert "1 record" in type_in(gamma, verify)
