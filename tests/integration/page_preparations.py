"""Prerequisites of individual sections of the manual, beyond those in ``typing_desk``."""

import json
import re
import shutil
import textwrap
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta

import tomlkit

from ledger.crypto import PrivateKey
from ledgerd.base.runtime.keyfile import write_key
from ledgerd.setup.member_file import MemberFile
from tests.integration.cluster_kit import Feeder, metric
from tests.integration.documented_commands import ROOT
from tests.integration.typing_desk import CALLER, Desk, cdr_of
from tests.kits.waiting import wait_until

FIXTURES = ROOT / "tests" / "ledgerd" / "fixtures"
OPEN_DECISION = "$(ledgerctl proposals | sed -n 's/^decision //p')"


def files(*names: str) -> Callable[[Desk], None]:
    """Return what puts copies of fixtures into the folder."""

    def put(desk: Desk) -> None:
        for name in names:
            source, _, target = name.partition(" as ")
            shutil.copy(FIXTURES / source, desk.terminal.folder / (target or source.rpartition("/")[2]))

    return put


def with_dead_letter(desk: Desk) -> None:
    """Have the agent refuse a CDR, and correct it in the editor."""
    (desk.terminal.folder / "corrected.json").write_bytes(cdr_of("3@10.0.0.5"))
    desk.terminal.variables["EDITOR"] = "cp corrected.json"
    desk.terminal.variables["LEDGER_AGENT_SPOOL"] = str(desk.agent_home.spool)
    for call_id in ("5f0c6f2e9d3b1a77", "c41e07d2b8569fa3"):
        desk.hand_to_agent(json.dumps({"call_id": call_id}).encode())
        desk.terminal.places[call_id] = desk.terminal.type("ledgerctl dead list").splitlines()[-1].split()[0]


def with_question(desk: Desk) -> None:
    """Save the first question of the page."""
    text = (ROOT / "docs" / "settle" / "analysis.md").read_text()
    (desk.terminal.folder / "question.sql").write_text(text.partition("```sql\n")[2].partition("```")[0])


def with_sample(desk: Desk) -> None:
    """Have the calls that docs/connect/mapping.md shows, and the mapping for them."""
    text = (ROOT / "docs" / "connect" / "mapping.md").read_text().partition("```\n")[2].partition("```")[0]
    sample = textwrap.dedent(text)
    (desk.terminal.folder / "sample.csv").write_text(sample)
    # These calls must be within the chain's record window.
    recent_day = f"{datetime.now(UTC) - timedelta(days=2):%d.%m.%Y}"
    (desk.terminal.folder / "calls.csv").write_text(sample.replace("21.11.2026", recent_day))
    shutil.copy(desk.agent_home.home / "our-pbx.toml", desk.terminal.folder)


def with_master(desk: Desk) -> None:
    """Have Asterisk's calls, and the configuration of an agent that does not run."""
    shutil.copy(FIXTURES / "asterisk" / "Master.csv", desk.terminal.folder)
    text = desk.agent_home.config.read_text().replace(str(desk.agent_home.spool), "spool")
    (desk.terminal.folder / "agent.toml").write_text(text)


def with_receipt(desk: Desk) -> None:
    """Have the receipt of a call, and what an audit needs besides."""
    desk.terminal.type("ledgerctl receipt TXID/INDEX --reveal caller --out receipt.json")
    desk.terminal.places["PUBLICKEY"] = PrivateKey.generate().public_key.hex()


def with_audits(desk: Desk) -> None:
    """Have everything that an auditor may be given."""
    with_receipt(desk)
    desk.terminal.type("""
        curl -s -o chain.export -H "Authorization: Bearer $TOKEN" 'http://127.0.0.1:8080/v1/export?from=1'
        ledger-verify chain chain.export --genesis genesis.json --save-checkpoint far.json
        ledgerctl export calls.parquet
        ledgerctl backup /var/lib/ledgerd node.backup
        ledgerctl restore node.backup node-1/data
    """)


def with_streams(desk: Desk) -> None:
    """Have a player's report, and the log of a delivery server."""
    # Their times, in seconds or milliseconds, all begin with these digits. They must be within the record window.
    recent = str(int(time.time()) // 1_000 - 10)
    for source, target in (("player.json", "session.json"), ("access.log", "access.log")):
        text = (FIXTURES / "streaming" / source).read_text()
        (desk.terminal.folder / target).write_text(re.sub(r"\b1795514", recent, text))
    (desk.terminal.folder / "streaming.toml").write_text("")


def with_failed_posts(desk: Desk) -> None:
    """Have what FreeSWITCH could not post."""
    folder = desk.terminal.folder / "root" / "var" / "log" / "freeswitch" / "json_cdr"
    folder.mkdir(parents=True)
    shutil.copy(FIXTURES / "freeswitch" / "a-leg.cdr.json", folder)


def with_cdrs(desk: Desk) -> None:
    """Have the file that OpenSIPS writes."""
    folder = desk.terminal.folder / "root" / "var" / "spool" / "opensips"
    folder.mkdir(parents=True)
    (folder / "cdrs.jsonl").write_text("{}\n")


def without_letters(desk: Desk) -> None:
    """Drop what other sections handed in that cannot be recorded."""

    def count(name: str) -> float:
        return metric(desk.agent, f"ledger_agent_{name}")

    # A document that waits for the rest of its call stays in the backlog.
    wait_until("the agent has read all documents", lambda: count("backlog_records") == count("waiting_documents"))
    desk.terminal.type("ledgerctl dead drop --all --spool /var/lib/ledger-agent")
    wait_until("the agent has no dead letters", lambda: count("dead_letters") == 0)


def with_numbers(desk: Desk) -> None:
    """Hold the range of the page."""
    desk.govern(desk.alpha, "numbers", "grant", "alpha", "+4420", or_not="already has this assignment")


def without_numbers(desk: Desk) -> None:
    """Hold no part of a range that other sections were granted."""
    desk.govern(desk.alpha, "numbers", "release", "+4420", or_not="error")


def with_number(desk: Desk) -> None:
    """Be asked for a number, and know one."""
    desk.pasted = CALLER


def on_its_own(desk: Desk) -> None:
    """Give the chain that the page begins ports of its own."""
    desk.terminal.ports.clear()
    desk.terminal.variables["LEDGERD_API"] = desk.terminal.here("127.0.0.1:8080")
    desk.terminal.variables["LEDGER_AGENT_LISTEN"] = desk.terminal.here("127.0.0.1:8090")
    desk.terminal.variables["LEDGERCTL_URL"] = f"http://{desk.terminal.variables['LEDGERD_API']}"


def with_transaction(desk: Desk) -> None:
    """Have one that is signed."""
    (desk.terminal.folder / "tx").write_bytes(Feeder(desk.cluster, seed=7).make(1)[1])


def with_folder(name: str) -> Callable[[Desk], None]:
    """Return what makes a folder of the machine."""
    return lambda desk: (desk.terminal.folder / "root" / name).mkdir(parents=True)


def with_carrier(desk: Desk) -> None:
    """Have a carrier's directory."""
    desk.terminal.variables["LEDGERD_HOME"] = str(desk.terminal.folder / "carrier")
    desk.terminal.type("ledgerctl init alpha")


def as_beta(desk: Desk) -> None:
    """Have the keys of a member whose node is not needed, and another one."""
    desk.be(desk.beta)
    (desk.terminal.folder / "audit.pub").write_text(PrivateKey.generate().public_key.hex())


def with_proposal(desk: Desk) -> None:
    """Approve what was proposed as the other member."""
    keys = [PrivateKey.generate().public_key.hex() for _ in range(3)]
    (desk.terminal.folder / "epsilon.member.json").write_bytes(MemberFile("epsilon", *keys, "", "").to_json())
    shown = "ledgerctl proposals | sed -n 's/^proposal //p'"
    compared = "--member-file epsilon.member.json"
    approval = f"approve $({shown}) {compared} --governance-key {desk.beta.home}/govern.pem"
    desk.terminal.places[f"approve 3f21c0 {compared} --governance-key govern.pem"] = approval


def without_decisions(desk: Desk) -> None:
    """Withdraw the approvals that other sections gave, because an open decision stops a new one."""
    for decision in desk.node.client.get("/v1/decisions")["decisions"]:
        for member in (desk.alpha, desk.beta):
            if member.member_id in decision["wanted_by"]:
                desk.govern(member, "upgrade", "withdraw", decision["decision_id"])


def with_decision(desk: Desk) -> None:
    """Look at the decision that was proposed, and approve it as the other member."""
    without_decisions(desk)
    desk.terminal.places["approve 5d01c2 --governance-key govern.pem"] = approval_by_beta(desk)
    desk.terminal.places |= {"5d01c2": OPEN_DECISION, "9be410": OPEN_DECISION}


def approval_by_beta(desk: Desk) -> str:
    """Return the arguments of ``ledgerctl`` with which the other member approves the open decision."""
    return f"approve {OPEN_DECISION} --governance-key {desk.beta.home}/govern.pem"


def with_open_decision(desk: Desk) -> None:
    """Have a decision to which another change can be added."""
    with_decision(desk)
    desk.govern(desk.alpha, "upgrade", "propose", "--set", "heartbeat_slots=9")


def set_level(desk: Desk, *, is_wanted: bool) -> None:
    """Have both members adopt or drop the manual's level, unless another section has done so."""

    def is_done() -> bool:
        # This command follows final blocks, which are all that an audit reads.
        return ("good-calls" in desk.terminal.type("ledgerctl level list")) == is_wanted

    with_decision(desk)
    if not is_done():
        change = ("propose", "good-calls", "mos < 3.6", "--max", "2%") if is_wanted else ("drop", "good-calls")
        desk.govern(desk.alpha, "level", *change, "--after-days", "0")
        desk.terminal.type("ledgerctl approve 5d01c2 --governance-key govern.pem")
        wait_until("the vote has taken effect", is_done)


def in_this_month(desk: Desk) -> None:
    """Work from the node's directory, and report on the current month."""
    desk.terminal.variables["LEDGERD_HOME"] = str(desk.alpha.home)
    for name in ("LEDGERCTL_URL", "LEDGERCTL_TOKEN"):
        del desk.terminal.variables[name]
    desk.terminal.places["2027-01"] = time.strftime("%Y-%m", time.gmtime())


def with_level(desk: Desk) -> None:
    """Have the level, and work from the node's directory, whose token has the private role."""
    set_level(desk, is_wanted=True)
    in_this_month(desk)


def with_first_level(desk: Desk) -> None:
    """Approve the proposed level as the other member, and wait for it."""
    set_level(desk, is_wanted=False)
    in_this_month(desk)
    # The desk has its own token and keys, instead of those of the development cluster.
    desk.terminal.places |= {
        "export LEDGERCTL_TOKEN=$(cat d1/dev/token)": "",
        "scripts/devnet/alpha-govern.pem": "govern.pem",
        " --submit-key scripts/devnet/alpha-submit.pem": "",
    }
    listing = "ledgerctl level list"
    waiting = f"until {listing} | grep good-calls; do sleep 0.2; done"
    desk.terminal.places[listing] = f"ledgerctl {approval_by_beta(desk)}\n{waiting}"


def with_vote_on_levels(desk: Desk) -> None:
    """Have no level yet, and expect ``try`` to find the breach."""
    set_level(desk, is_wanted=False)
    expect_status_1(desk, "--of 'duration > 10s'\n")


def with_breached_level(desk: Desk) -> None:
    """Have the level, which calls without a MOS breach."""
    set_level(desk, is_wanted=True)
    expect_status_1(desk, "good-calls --genesis genesis.json")


def with_report(desk: Desk) -> None:
    """Have the report that a member sent."""
    set_level(desk, is_wanted=True)
    in_this_month(desk)
    desk.terminal.type("ledgerctl report 2027-01")


def expect_status_1(desk: Desk, ending: str) -> None:
    """Expect that status from the command that ends so."""
    command, newline, following = ending.partition("\n")
    desk.terminal.places[ending] = f"{command} && exit 9 || test $? = 1{newline}{following}"


def with_unmeasured_calls(desk: Desk) -> None:
    """Expect status 1 from the commands that report matching calls, because the desk's calls have no MOS."""
    without_decisions(desk)
    for ending in ("mos < 3.6' --max-share 2% --genesis genesis.json", "mos < 3.6)'\nledgerctl rule propose"):
        expect_status_1(desk, ending)


def with_admitted_node(desk: Desk) -> None:
    """Configure a node with an empty data directory and a registered key. Other sections revoke beta's first key."""
    folder, key = desk.terminal.folder, PrivateKey.generate()
    write_key(folder / "new.pem", key)
    (folder / "new.pub").write_text(key.public_key.hex())
    desk.govern(desk.beta, "key", "add", folder / "new.pub", "--role", "node")
    config = tomlkit.parse((folder / "node.toml").read_text())
    config.update(key=str(folder / "new.pem"), data=str(folder / "data"))
    (folder / "node.toml").write_text(tomlkit.dumps(config))


def with_new_node(desk: Desk) -> None:
    """Have the configuration of a node that does not run."""
    home = desk.terminal.folder / "root" / "etc" / "ledgerd"
    home.unlink()
    home.mkdir()
    shutil.copy(desk.terminal.folder / "node.toml", home)


def with_test_network(desk: Desk) -> None:
    """Leave the addresses and tokens to the network's own files."""
    for name in ("LEDGERD_API", "LEDGERD_LISTEN", "LEDGERCTL_URL", "LEDGERCTL_TOKEN"):
        del desk.terminal.variables[name]


def with_ranges(desk: Desk) -> None:
    """Have many ranges in a file."""
    without_numbers(desk)
    (desk.terminal.folder / "ranges.txt").write_text("+44117\n+44118\n")


def with_viewer(desk: Desk) -> None:
    """Wait for the record, and copy its place from the table."""
    on_its_own(desk)
    del desk.terminal.variables["LEDGERCTL_TOKEN"]
    records = "ledgerctl records --service streaming"
    desk.terminal.places[f"{records}\n"] = f"until {records} | grep originating; do sleep 0.2; done\n"
    desk.terminal.places["TXID/INDEX"] = f"$({records} | grep -o '[^ ]*$' | tail -n 1)"


def as_its_own(desk: Desk) -> None:
    """Use a new folder, and a port of its own, for the agent that is set up."""
    home = desk.terminal.folder / "root" / "etc" / "ledger-agent"
    home.unlink()
    home.mkdir()
    for name in ("genesis.json", "submit.pem"):
        shutil.copy(desk.terminal.folder / name, home)
    shutil.copy(desk.alpha.home / "secret", home)
    (desk.terminal.folder / "root" / "var" / "lib" / "ledger-agent").unlink()
    del desk.terminal.ports["8090"]


def with_stopped_agent(desk: Desk) -> None:
    """Have the vault of an agent that does not run, and the call in it."""
    desk.stop_agent()
    commitment = (
        f"ledgerctl show record {desk.agent_place} --json | grep -o 'party_commitment\": \"[0-9a-f]*' | cut -d'\"' -f3"
    )
    desk.terminal.places |= {"--commitment 61c0...": f"--commitment $({commitment})", "8b1e...": desk.agent_key}
    desk.terminal.places |= {"TXID/INDEX": desk.agent_place, '21 November" ...': '21 November"'}
    desk.terminal.places |= {"carrier-a": "alpha", "https://node.example:8080": desk.alpha.url}


def with_erasure(desk: Desk) -> None:
    """Have the same vault, from which the caller was deleted, and a backup that was made afterwards."""
    with_stopped_agent(desk)
    desk.terminal.type('ledgerctl vault shred --subject - --region GB --reason "a letter"', stdin=CALLER)
    shutil.copytree(desk.terminal.folder / "spool", desk.terminal.folder / "root" / "backup" / "monday")


def with_piped_backup(desk: Desk) -> None:
    """Have the file that kubectl would write."""
    desk.terminal.places["NODE_DIRECTORY"] = str(desk.alpha.home)
    desk.terminal.type("ledgerctl backup NODE_DIRECTORY - > node.backup.new")


PREPARE: dict[tuple[str, str], Callable[[Desk], None]] = {
    ("docs/operate/node.md", "On Kubernetes"): with_piped_backup,
    ("docs/connect/agent.md", "HTTP responses"): with_sample,
    ("docs/connect/agent.md", "Dead letters"): with_dead_letter,
    ("docs/connect/agent.md", "Submit files manually"): with_master,
    ("docs/connect/agent.md", "Five minutes"): as_its_own,
    ("docs/connect/agent.md", "Try a file"): with_sample,
    ("docs/settle/analysis.md", "Analyse an export"): with_question,
    ("docs/develop/api.md", "`/v1/transactions`"): with_transaction,
    ("docs/connect/asterisk.md", "2. The standard CDR file (10 minutes)"): files("asterisk/Master.csv"),
    ("docs/audit/audit.md", "Audit a chain"): with_audits,
    ("docs/connect/calls.md", "2. The node (10 minutes)"): without_numbers,
    ("docs/connect/calls.md", "5. Let others refuse forged calls"): with_numbers,
    ("docs/connect/calls.md", "Where to send a call"): with_folder("etc/kamailio"),
    ("docs/connect/cucm.md", "Configure the agent"): files(
        "cucm/cdr_StandAloneCluster_01_202611211506_17 as cdr_Cluster1_01_202611211506_17"
    ),
    ("docs/settle/disputes.md", "1. Verify their receipt"): with_receipt,
    ("docs/develop/browser-records.md", "A record of my own call"): with_receipt,
    ("docs/start/explorer.md", "Verify in the browser"): with_receipt,
    ("docs/connect/freeswitch.md", "4. Recover failed posts (10 minutes)"): with_failed_posts,
    ("docs/connect/kafka.md", "From a topic to final records"): without_letters,
    ("docs/connect/mapping.md", "Five minutes"): with_sample,
    ("docs/connect/mapping.md", "Try it"): with_sample,
    ("docs/monitoring/README.md", "Monitoring"): without_letters,
    ("docs/connect/opensips.md", "4. Make one call (5 minutes)"): with_cdrs,
    ("docs/operate/members.md", "Add or remove a member"): with_proposal,
    ("docs/operate/keys.md", "Tokens"): with_carrier,
    ("docs/operate/settlement-service.md", "Set it up"): with_carrier,
    ("docs/operate/keys.md", "Change a node key"): as_beta,
    ("docs/operate/members.md", "Change the rules"): with_decision,
    ("docs/operate/members.md", "Several changes at once"): with_open_decision,
    ("README.md", "Agree on a service level"): with_first_level,
    ("docs/operate/service-levels.md", "Vote on a level"): with_vote_on_levels,
    ("docs/operate/service-levels.md", "Verdicts"): in_this_month,
    ("docs/operate/service-levels.md", "Find the cause of a breach"): with_level,
    ("docs/operate/runbook.md", "A service level is at risk"): with_level,
    ("docs/operate/service-levels.md", "The monthly report"): in_this_month,
    ("docs/audit/audit.md", "Check a service level"): with_breached_level,
    ("docs/audit/audit.md", "Check a monthly report"): with_report,
    ("docs/operate/members.md", "Write a rule"): with_unmeasured_calls,
    ("docs/audit/audit.md", "Check a commitment"): with_unmeasured_calls,
    ("docs/operate/numbers.md", "Telephone numbers on the chain"): with_ranges,
    ("docs/start/install.md", "Start and stop"): with_new_node,
    ("docs/start/install.md", "Try it"): with_test_network,
    ("docs/develop/debugging.md", "Debug a running node"): on_its_own,
    ("docs/operate/privacy.md", "Commands"): with_stopped_agent,
    ("docs/operate/privacy.md", "Retention"): with_stopped_agent,
    ("docs/operate/privacy.md", "Verify an erasure"): with_erasure,
    ("docs/operate/privacy.md", "Disclose a field to a counterparty"): with_stopped_agent,
    ("docs/operate/privacy.md", "Erasure receipts"): with_stopped_agent,
    ("docs/settle/records.md", "By number or Call-ID"): with_number,
    ("docs/connect/streaming.md", "Troubleshooting"): with_streams,
    ("docs/connect/streaming.md", "Try it"): with_viewer,
    ("docs/connect/voice-metrics.md", "Five minutes"): files("vq-reports/rfc6035-session.txt as report.txt"),
    ("docs/operate/history.md", "Three ways to join"): with_admitted_node,
    ("docs/start/install.md", "Development"): on_its_own,
}
"""By document and heading; where nothing is named, what the desk has is enough."""
