"""The manual's commands work as documented when each section is run unchanged, in order.

New commands are included automatically. Those that cannot run here must be listed with a reason.
"""

import re
from collections.abc import Iterator

import pytest

from tests.integration.documented_commands import (
    ROOT,
    SETTLEMENT_COMMAND,
    TYPED,
    Block,
    blocks_of,
    logical_lines,
    pages,
)
from tests.integration.page_preparations import PREPARE, set_level
from tests.integration.typed_commands import Terminal
from tests.integration.typing_desk import Desk

pytestmark = [pytest.mark.xdist_group("documents"), pytest.mark.usefixtures("token_for_reading")]

VERIFY = "tests/ledgerd/cli/verify"
NODE_PAGE = "tests/integration/operations/test_node_page.py"
JOIN_PAGE = "tests/integration/cluster/test_join_page.py"
PAIRS = "tests/integration/node/api/pairs/test_pairs.py"
BILLED_ELSEWHERE = "tests/ledgerd/carrier/mediation/trunks/test_billed_elsewhere.py"
ACCEPT_SOLE_PRODUCER = """ledgerctl() {
    [ "$1" = doctor ] || { command ledgerctl "$@"; return; }
    local output status=0
    output=$(command ledgerctl "$@") || status=$?
    echo "$output"
    [ $status = 0 ] || [[ $status = 3 && $output = *"the only producer is voting"* && $output = *" 1 warning,"* ]]
}"""
"""Only one of the desk's two members has a node, of which the doctor warns. Any other finding fails the command."""
ELSEWHERE = {
    ("docs/operate/settlement-service.md", "Checkpoints"): (1, "tests/integration/legs/test_checkpoints.py"),
    ("docs/settle/traffic.md", "Traffic"): (1, "tests/integration/service/test_traffic.py"),
    ("docs/audit/audit.md", "Check a single month"): (1, "tests/integration/audit/test_month_only.py"),
    ("docs/audit/audit.md", "Receipts"): (1, "tests/integration/operations/test_ledgerctl_node.py"),
    ("docs/audit/audit.md", "Showing who called whom"): (1, "tests/integration/operations/test_ledgerctl_node.py"),
    ("docs/connect/connect.md", "Five minutes"): (1, "tests/integration/carrier/test_two_carriers.py"),
    ("docs/audit/light-client.md", "Check consistency"): (1, f"{VERIFY}/test_verify_light.py"),
    ("docs/audit/light-client.md", "Comparing nodes"): (1, f"{VERIFY}/test_verify_light.py"),
    ("docs/audit/transparency-log.md", "Publish signed notes"): (1, f"{VERIFY}/test_verify_light.py"),
    ("docs/spec/audit-checks.md", "A second implementation"): (2, f"{VERIFY}/test_verify_reference.py"),
    ("docs/start/first-invoice.md", "Steps"): (2, "tests/integration/carrier/test_two_carriers.py"),
    ("docs/start/two-carriers.md", "Steps"): (8, "tests/integration/carrier/test_two_carriers.py"),
    ("docs/start/two-carriers.md", "Other commands"): (1, "tests/integration/carrier/test_two_carriers.py"),
    ("docs/settle/own-records.md", "Add a partner"): (1, "tests/integration/service/test_own_records.py"),
    ("docs/settle/rates.md", "Change the rates"): (1, "tests/integration/service/test_own_records.py"),
    ("docs/settle/ported-numbers.md", "Which number a deck rates"): (
        1,
        "tests/integration/service/test_ported_calls.py",
    ),
    ("docs/settle/rates.md", "Rate notices"): (1, "tests/integration/carrier/settlement/test_settlement_docs.py"),
    ("docs/settle/rates.md", "Look up a number"): (
        1,
        "tests/integration/carrier/backoffice/partners/service/rate_review/test_rate_preview.py",
    ),
    ("docs/settle/own-statements.md", "The statement"): (1, "tests/integration/service/test_own_records.py"),
    ("docs/start/join.md", "Share a chain"): (2, "tests/integration/carrier/test_invite_and_join.py"),
    ("docs/start/join.md", "Create your node"): (1, JOIN_PAGE),
    ("docs/start/join.md", "Found a chain"): (1, JOIN_PAGE),
    ("docs/start/join.md", "Join a chain"): (1, JOIN_PAGE),
    ("docs/start/join.md", "Admit a member"): (2, JOIN_PAGE),
    ("docs/operate/trunks.md", "Assign a trunk"): (1, "tests/integration/service/test_trunks.py"),
    ("docs/operate/trunks.md", "Transfer a trunk"): (
        1,
        "tests/integration/carrier/backoffice/trunks/test_transfers.py",
    ),
    ("docs/operate/trunks.md", "Calls with only one side"): (
        1,
        "tests/integration/carrier/backoffice/trunks/test_one_sided_calls.py",
    ),
    ("docs/operate/workers.md", "Enter every trunk in every service"): (2, BILLED_ELSEWHERE),
    ("docs/operate/workers.md", "Move a partner"): (2, BILLED_ELSEWHERE),
    ("docs/operate/service.md", "Start it"): (1, "scripts/packaging/trial-service"),
    ("docs/operate/trunks.md", "Assign an address or a field"): (1, "tests/integration/service/test_three_carriers.py"),
    ("docs/operate/privacy.md", "Erase personal data"): (
        1,
        "tests/integration/carrier/upkeep/erasures/service/test_erasure.py",
    ),
    ("docs/operate/service.md", "Check it"): (1, "tests/integration/service/test_three_carriers.py"),
    ("docs/operate/leaving.md", "Close the chain"): (2, "tests/integration/carrier/test_losing_and_leaving.py"),
    ("docs/operate/leaving.md", "Continue on a successor"): (1, "tests/integration/carrier/test_losing_and_leaving.py"),
    ("docs/operate/leaving.md", "A larger chain"): (1, "tests/integration/carrier/upkeep/leaving/test_lost_quorum.py"),
    ("docs/operate/keys.md", "Replace a lost node key"): (2, "tests/integration/cluster/test_wrong_files.py"),
    ("docs/audit/carrier-audit.md", "Audit a carrier"): (1, "tests/integration/carrier/audit/test_carrier_audit.py"),
    ("docs/audit/carrier-audit.md", "Export for an auditor"): (1, "tests/integration/project/test_demo.py"),
    ("docs/operate/snapshots.md", "Back up with restic"): (2, "tests/integration/operations/test_snapshots.py"),
    ("docs/operate/snapshots.md", "Restore a snapshot"): (1, "tests/integration/operations/test_snapshots.py"),
    ("docs/operate/snapshots.md", "After an erasure"): (1, "tests/integration/operations/test_snapshots.py"),
    ("docs/operate/availability.md", "Set up the standby"): (2, "tests/integration/carrier/test_availability.py"),
    ("docs/operate/workers.md", "Add a worker"): (3, "tests/integration/carrier/mediation/workers/test_workers.py"),
    ("docs/operate/availability.md", "Take over"): (1, "tests/integration/carrier/test_availability.py"),
    ("docs/operate/availability.md", "A member without a node"): (4, "tests/integration/carrier/test_availability.py"),
    ("docs/start/first-invoice.md", "Price a call from Python"): (1, "tests/integration/carrier/test_two_carriers.py"),
    ("docs/connect/kamailio.md", "With the development cluster"): (
        1,
        "tests/integration/project/test_wheel.py",
    ),
    ("README.md", "Run a cluster"): (3, "tests/integration/cluster/test_development_network.py"),
    ("README.md", "See where two carriers disagree"): (1, "tests/integration/cluster/test_development_network.py"),
    ("docs/operate/pairs.md", "Add a trunk"): (1, PAIRS),
    ("docs/operate/pairs.md", "If a gateway changes Call-IDs"): (1, PAIRS),
    ("docs/operate/pairs.md", "Compare"): (1, PAIRS),
    ("docs/operate/upgrade.md", "Upgrade"): (
        1,
        "tests/integration/cluster/test_upgrade_and_rollback.py",
    ),
    ("docs/operate/upgrade.md", "Move to `ledgerd serve`"): (
        1,
        "tests/integration/carrier/upgrades/adoption/test_adopt.py",
    ),
    ("docs/operate/upgrade.md", "Roll back"): (
        1,
        "tests/integration/cluster/test_upgrade_and_rollback.py",
    ),
    ("docs/operate/runbook.md", "Several nodes and agents"): (1, "tests/integration/operations/test_runbook.py"),
    ("docs/operate/node.md", "Run it as a service"): (3, NODE_PAGE),
    ("docs/operate/node.md", "Record calls"): (1, NODE_PAGE),
    ("docs/operate/backup.md", "Back up"): (1, NODE_PAGE),
    ("docs/operate/backup.md", "Restore"): (1, NODE_PAGE),
    ("docs/operate/node.md", "Repair the store"): (1, NODE_PAGE),
    ("docs/operate/keys.md", "Change the submit key"): (2, NODE_PAGE),
    ("docs/operate/members.md", "Replace a dead producer"): (2, "tests/integration/cluster/test_dead_producer.py"),
    ("docs/operate/members.md", "Practise"): (1, "tests/integration/cluster/test_govern_alone.py"),
    ("docs/connect/own-number.md", "1. A key and a number certificate (5 minutes)"): (
        2,
        "tests/integration/call_verification/test_own_number.py",
    ),
    ("docs/connect/own-number.md", "2. Listen"): (1, "tests/integration/call_verification/test_own_number.py"),
    ("docs/connect/own-number.md", "3. Keep receipts"): (1, "tests/integration/call_verification/test_own_number.py"),
    ("docs/connect/own-number.md", "A telephone in the browser"): (
        1,
        "tests/integration/call_verification/test_own_number.py",
    ),
    ("docs/connect/own-number.md", "Revoke a link"): (1, "tests/integration/call_verification/test_own_number.py"),
    ("docs/operate/runbook.md", "Runbook"): (1, "tests/integration/operations/test_runbook.py"),
}
"""Sections that another test types, and how many blocks of commands they have."""
RUNBOOK_TEST = (ROOT / "tests" / "integration" / "operations" / "test_runbook.py").read_text()
"""Names the sections of docs/operate/runbook.md that it types, each on a network with that fault."""
NOT_TYPED = {
    r"(apt|apt-get|useradd|pip|python3\.14 -m (pip|venv)|\.venv/bin/pip|ln|cp docs|cd /opt)\b": (
        "changes the machine; tests/integration/project/test_wheel.py installs in a folder"
    ),
    r"docker ": "needs a container engine; tests/integration/project/test_container.py runs the image's commands",
    r"kubectl ": "needs a cluster",
    r"(systemctl|journalctl) ": "there is no systemd",
    r"(?s).*install .*-o |(chown|chmod|cd /usr/share)\b": "these users are not on every machine",
    r"(fs_cli|kamailio|opensips|prometheus|printf) |.*(kamcmd|promtool)|sed .*(opensips|alerts\.yml)": (
        "needs these programs; test_monitoring.py, test_kamailio_configs.py and test_opensips.py run them"
    ),
    r"kafka-|.*kafka://": "needs a cluster; tests/integration/agent/test_kafka.py has one",
    r"ledgerctl connect": "needs a platform; tests/integration/agent/test_connect.py has some",
    r"tcpdump |.*\.pcap": "needs calls to capture; tests/integration/sip/test_all_sources.py captures and reads some",
    r".*(radclient|--radius)": "needs FreeRADIUS' client; tests/integration/agent/test_radius.py has it",
    r".*(mysql|postgresql)://": "needs a database; tests/integration/agent/test_databases.py starts them",
    r"ledger-verify archive \S+": "a young chain has no archive; tests/integration/audit/test_archive.py makes one",
    r".*s3://": "needs a store elsewhere",
    r".*--dask": "needs other machines; tests/integration/audit/test_verify_dask.py plays them",
    r"\./scripts/|pytest |python -m tests\.|\. \.venv": "sets up or tests the project itself, or takes long",
    r"duckdb ": "needs DuckDB's own program",
    r"psql ": "needs PostgreSQL",
    SETTLEMENT_COMMAND: "tests/integration/carrier/settlement/test_settlement_docs.py types them, as two carriers",
    r"ledgerctl (invoice|web)\b": "need files or a browser; tests/ledgerd/file_checks and tests/browser run them",
}
"""Commands that are not typed here, and why."""
OTHER_ANSWERS = {
    ("docs/operate/privacy.md", "Verify an erasure"): "where something was deleted",
}
"""Sections that show what is printed in another situation."""
NEED_JQ = {("docs/connect/calls.md", "Where to send a call")}
"""Sections with a program that not every machine has."""
SERVES = re.compile(r"ledgerd |ledger-agent run|ledgerctl (tail|follow)|curl -N")
"""Commands that do not end by themselves."""
SAYS = r'"ready"|final|event:'
"""What they print once they are at work."""


def can_be_typed(command: str) -> bool:
    """Tell whether a command is for this test; fail where it does not say."""
    if command.startswith("#") or any(re.match(pattern, command) for pattern in NOT_TYPED):
        return False
    assert re.match(rf"(?:{TYPED})(?:\s|$)", command), f"list in NOT_TYPED why no test can run it: {command}"
    return True


def sections() -> list[tuple[str, str]]:
    """Return the sections with something to type, in their order."""
    found = [block for page in pages() for block in blocks_of(page)]
    listed = [re.compile(pattern) for pattern in NOT_TYPED]
    typed = (
        (block.page, block.section)
        for block in found
        if not all(any(one.match(command) for one in listed) for command in logical_lines(block.commands))
    )
    with_faults = {("docs/operate/runbook.md", title) for title in re.findall(r'"([A-Z][^"]+)"', RUNBOOK_TEST)}
    return [section for section in dict.fromkeys(typed) if section not in ELSEWHERE.keys() | with_faults]


@pytest.fixture(scope="module")
def desk(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Desk]:
    desk = Desk(tmp_path_factory.mktemp("desk"))
    with desk.running():
        yield desk


@pytest.mark.parametrize(
    ("page", "section"),
    [pytest.param(*one, marks=[pytest.mark.system("jq")] if one in NEED_JQ else []) for one in sections()],
)
def test_documented_commands_print_the_documented_output(desk: Desk, page: str, section: str) -> None:
    blocks = [block for block in blocks_of(page) if block.section == section]
    with desk.section() as terminal:
        if any("ledgerctl doctor" in block.commands for block in blocks):
            # The desk's calls breach a level that another section may have adopted, and the doctor would warn of that.
            set_level(desk, is_wanted=False)
        if (page, section) in PREPARE:
            PREPARE[page, section](desk)
        for block in blocks:
            printed = type_block(terminal, block, desk.pasted)
            missing = [line for line in block.answer.splitlines() if not is_in(line, printed)]
            assert missing == [] or (page, section) in OTHER_ANSWERS, printed


def type_block(terminal: Terminal, block: Block, pasted: str) -> str:
    """Type what can be typed of a block, and return what was printed. pasted: what commands read that wait for it."""
    printed, together = "", list[str]()
    for command in filter(can_be_typed, logical_lines(block.commands)):
        if SERVES.match(command):
            printed += terminal.type("\n".join(together), stdin=pasted)
            printed += terminal.start(command.partition(" &")[0], SAYS)
            together.clear()
        else:
            together.append(command)
    preamble = [ACCEPT_SOLE_PRODUCER] if "ledgerctl doctor" in block.commands else []
    printed += terminal.type("\n".join([*preamble, *together]), stdin=pasted)
    assert "urn:ledgerd:problem" not in printed, printed
    return printed


def is_in(line: str, printed: str) -> bool:
    """Tell whether a line was printed, but for figures and ids: those of a document are another chain's."""
    words = [".*" if "..." in one else r"\S+" if re.search(r"\d", one) else re.escape(one) for one in line.split()]
    return re.search(r"\s+".join(words), printed) is not None


def test_sections_that_other_tests_type_have_no_new_commands() -> None:
    found = dict.fromkeys(ELSEWHERE, 0)
    for block in (block for page in pages() for block in blocks_of(page)):
        if (block.page, block.section) in found:
            found[block.page, block.section] += 1
    assert found == {section: count for section, (count, _) in ELSEWHERE.items()}


def test_exception_lists_have_no_stale_entries() -> None:
    commands = [line for page in pages() for block in blocks_of(page) for line in logical_lines(block.commands)]
    assert [path for _, path in ELSEWHERE.values() if not (ROOT / path).exists()] == []
    assert [one for one in NOT_TYPED if not any(re.match(one, command) for command in commands)] == []
    assert (PREPARE.keys() | OTHER_ANSWERS.keys() | NEED_JQ) - set(sections()) == set()
