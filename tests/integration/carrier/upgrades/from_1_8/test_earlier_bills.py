"""Statements that release 1.8 closed keep their documents, and the first new bill continues from them."""

import json
import re
import subprocess
from decimal import Decimal
from pathlib import Path

import pytest
from harness.earlier_releases import RELEASES, python_of

from tests.integration.carrier.billing.statements import account_histories
from tests.integration.carrier.billing.statements.account_histories import DAYS, Accountant, read_documents
from tests.integration.carrier.billing.statements.test_bills import check_bill
from tests.kits.unpacking import install_release, unpack_commit
from tests.virtual.machine import virtual_machine

IN_RELEASE_1_8 = """
import json, pathlib, sys
sys.path[:0] = [".", "scripts"]
from tests.integration.carrier.statements.account_histories import Accountant, read_documents, start_histories
from tests.integration.service.virtual_kit import virtual_carrier

folder = pathlib.Path(sys.argv[1])
with virtual_carrier(folder, kind=Accountant) as alpha:
    histories = start_histories(alpha, 9, seed=1)
    for closing in range(3):
        for history in histories:
            for _ in range(4):
                history.act(can_return=False)
            history.close_next()
            if closing == 0:
                history.post_call(9, history.closed[0], 7 * history.signs[-1])
        alpha.wait_until_idle()
    shown = {}
    for history in histories:
        for _ in range(3):
            history.act(can_return=False)
        shown[history.partner] = {
            "documents": [(str(day), read_documents(alpha, history.partner, day)) for day in history.closed],
            "balance": str(alpha.balance(history.partner)),
        }
(folder / "shown.json").write_text(json.dumps(shown))
"""


@pytest.fixture(scope="module")
def upgraded(tmp_path_factory):
    """Yield the running carrier, and what release 1.8 showed for each partner."""
    folder, release = tmp_path_factory.mktemp("carrier"), tmp_path_factory.mktemp("release") / "program"
    install_release(RELEASES["1.8.0"], release)
    unpack_commit(RELEASES["1.8.0"], release, "tests", "docs", "scripts")
    # That release has these tests one directory higher.
    kit = Path(account_histories.__file__).read_text().replace("carrier.billing.statements", "carrier.statements")
    (release / "tests/integration/carrier/statements/account_histories.py").write_text(kit)
    subprocess.run([python_of(release), "-c", IN_RELEASE_1_8, folder], cwd=release, check=True, timeout=500)
    with virtual_machine() as machine:
        machine.clock.jump(3600)
        alpha = Accountant(tmp_path_factory.mktemp("unused"), "alpha", machine)
        alpha.continue_in(folder / "alpha")
        try:
            alpha.restart()
            alpha.wait_until_idle()
            yield alpha, json.loads((folder / "shown.json").read_text())
        finally:
            alpha.stop()


def check_documents(alpha, shown):
    for partner, earlier in shown.items():
        for day, documents in earlier["documents"]:
            assert read_documents(alpha, partner, day) == documents


@pytest.mark.timeout(600)
def test_closed_statements_and_balances_are_unchanged(upgraded):
    """The PDF, the page, the workbook and the list show what they did, and every partner owes the same."""
    alpha, shown = upgraded
    check_documents(alpha, shown)
    assert {partner: alpha.balance(partner) for partner in shown} == {
        partner: Decimal(earlier["balance"]) for partner, earlier in shown.items()
    }


@pytest.mark.timeout(600)
def test_the_first_new_bill_starts_from_the_last_printed_balance(upgraded):
    """It lists what that balance left out, the audit passes, and the earlier documents stay as they are."""
    alpha, shown = upgraded
    for partner, earlier in shown.items():
        _, last = earlier["documents"][-1]
        (printed,) = (match[1] for line in last["pdf"] if (match := re.fullmatch(r"\S+ Balance (\S+)", line)))
        (day,) = set(map(str, DAYS)) - {day for day, _ in earlier["documents"]}
        alpha.send_statement(partner, day)
        bill = check_bill(alpha, partner, day, Decimal(printed.replace(",", "")))
        assert not [row for row in bill["rows"] if "an entry on an earlier statement" in row["text"]]
    alpha.restart()
    alpha.wait_until_idle()
    check_documents(alpha, shown)
    alpha.audit()
