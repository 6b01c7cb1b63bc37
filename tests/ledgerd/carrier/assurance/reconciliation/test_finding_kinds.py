"""Every kind of finding has a row, from which its items get their text, remedy and link."""

import ast
import json
from pathlib import Path
from typing import get_args

import pytest

from ledgerd.carrier.assurance.reconciliation.open_items import make_open_items
from ledgerd.carrier.billing.finding_kinds import KINDS
from ledgerd.carrier.billing.findings import Advice, Finding
from ledgerd.carrier.billing.statements.missing_calls import find_missing_calls
from ledgerd.carrier.installation.reconciliation import ItemKind, Size
from tests.kits.project_files import ROOT

WORDINGS = json.loads(Path(__file__).with_name("wordings.json").read_text())
"""By kind and case, the texts for three calls with beta."""
DERIVED = ("first_agreement", "earlier_rates", "surplus")
"""The cases that follow from the account or the size, and that no check names."""
FROM_MS = 1_799_107_200_000


def item_of(kind, case="", **fields):
    finding = Finding(
        kind,
        "beta",
        FROM_MS,
        FROM_MS + 60_000,
        Size(-3 if case == "surplus" else 3, 180),
        wording="" if case in DERIVED else case,
        spool="spool",
        other_partner="gamma",
        holder="gamma",
        percent_done=40 if case == "comparing_trunks" else None,
        **fields,
    )
    zones = {} if case == "first_agreement" else {"beta": "UTC"}
    (item,) = make_open_items([finding], [], "alpha", zones, {"beta": 2**60} if case == "earlier_rates" else {})
    return item


def test_every_kind_has_a_row_and_only_waiting_calls_are_labelled_so():
    assert sorted(KINDS) == sorted(get_args(ItemKind))
    assert [kind for kind, row in KINDS.items() if row.label in {"", "Waiting"}] == ["waiting"]


def test_the_table_has_each_case_that_a_check_names():
    named = {
        constant.value
        for path in (ROOT / "ledgerd" / "carrier").rglob("*.py")
        if "Finding(" in (source := path.read_text())
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.keyword) and node.arg == "wording"
        for constant in ast.walk(node)
        if isinstance(constant, ast.Constant)
    }
    assert {case for row in KINDS.values() for case in row.wordings} == {*named, *DERIVED}


@pytest.mark.parametrize("name", WORDINGS)
def test_an_item_has_its_text_cause_remedy_and_command(name):
    item = item_of(*name.split("/"))
    assert {field: getattr(item, field) for field in WORDINGS[name]} == WORDINGS[name]


def test_a_name_in_a_checks_own_text_stays_as_it_is():
    advice = Advice("{size} from {0} and 3 calls (3.0 minutes).csv", "Import {them}", qualifier="up to ")
    item = item_of("silent_days", advice=advice)
    assert item.text == "up to 3 calls (3.0 minutes) from {0} and 3 calls (3.0 minutes).csv"
    assert (item.cause, item.remedy) == ("calls from {0} and 3 calls (3.0 minutes).csv", "Import {them}")


@pytest.mark.parametrize(
    ("case", "page", "is_on_chain"),
    [("", "settlement/agreements", True), ("earlier_rates", "rates?partner=beta", False)],
)
def test_an_obstacle_links_to_the_page_that_resolves_its_item(case, page, is_on_chain):
    (obstacle,) = find_missing_calls([item_of("no_agreement", case)])
    assert (obstacle.fix.page, obstacle.fix.is_on_chain) == (page, is_on_chain)


def test_a_remainder_links_to_the_import_unless_its_chain_is_missing():
    assert item_of("remainder").fix.page == "import"
    assert item_of("remainder", "missing_chain").fix is None


@pytest.mark.parametrize(
    ("kind", "label"),
    [
        ("unassigned", ""),
        ("recorded_twice", "Continue although some calls may be billed wrongly"),
        ("rate_by", "Rate ported calls by the dialled number for now"),
    ],
)
def test_an_override_does_not_claim_to_leave_out_calls_that_it_bills(kind, label):
    (obstacle,) = find_missing_calls([item_of(kind, advice=Advice("{size}", "Decide"))])
    assert obstacle.override_label == label
