"""Corrections, notes, billing terms and the passing of time, between two carriers. A minute costs 1.00."""

from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from ledger.errors import ConfigError
from ledger.state_entries import OverdueOutcome
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.corrections.corrections import RecordChange, read_changes
from ledgerd.carrier.billing.corrections.reassignment import find_reassignable, send_reassignment
from ledgerd.carrier.billing.formats.balance import balance_document
from ledgerd.carrier.billing.legs.agent_queries import AgentQueries
from ledgerd.carrier.billing.postings.books import Basis
from ledgerd.carrier.billing.postings.views import Approval
from ledgerd.carrier.billing.statements.account_log import open_account
from ledgerd.carrier.billing.statements.account_views import iter_posted_calls
from ledgerd.carrier.billing.statements.refusals import Obstructed, StatementMismatch
from ledgerd.carrier.billing.statements.statements import send_statement
from ledgerd.carrier.settlement.agreements.reference_key_deletion import (
    delete_reference_keys,
    request_reference_key_deletion,
)
from ledgerd.carrier.settlement.disputes.notes import answer_note, propose_note
from ledgerd.rating.periods import parse_period_days
from tests.ledgerd.carrier.billing.postings.kit import start_with
from tests.ledgerd.carrier.billing.postings.steps import (
    account,
    adjustments,
    agree,
    answer,
    claim,
    correct,
    drafts,
    review,
    send,
    settle,
    sync,
)
from tests.ledgerd.carrier.settlement.carriers_kit import FIRST_DAY, RULES, Carriers, Cdr, at, deck

pytestmark = pytest.mark.slow

DAY, NEXT_DAY = "2027-01-30", "2027-01-31"


def test_a_correction_of_a_closed_period_is_an_adjustment_that_the_partner_can_dispute(pair: Carriers) -> None:
    pair.start(deck("1.00"))
    pair.call("longer", at(30), 60)
    _, test_call = pair.call("test", at(30, 50_000), 120)
    pair.beta.record(Cdr("test", at(30, 50_000), 120, True))
    assert settle(pair, pair.beta, DAY) == "alpha pays beta 3.00 EUR."
    correct(pair, pair.beta, DAY, RecordChange(test_call), kind="withdraw")
    correct(pair, pair.alpha, DAY, RecordChange(call_id="test"), kind="withdraw")
    assert adjustments(pair) == [("Corrections for 2027-01-30", "beta", "-2.00")]
    correct(pair, pair.beta, DAY, RecordChange(call_id="longer", seconds=600))
    seen = account(pair, pair.alpha).corrections[-1]
    assert (seen.made_by, seen.kind, seen.reason, seen.actor) == ("beta", "correct", "Found in the traces", "billing")
    send(pair, pair.beta, NEXT_DAY)
    with pytest.raises(Obstructed, match=r"differs by 9\.00 EUR"):
        agree(pair, pair.alpha, NEXT_DAY)
    dispute = claim(pair, pair.alpha, DAY, "duration")
    answer(pair.beta, dispute, "counter", amount="6.00")
    with pytest.raises(ConfigError, match=r"expected 6\.00 EUR, found 9\.00 EUR"):
        answer(pair.alpha, dispute, "accept", amount="9.00")
    answer(pair.alpha, dispute, "accept", amount="6.00")
    assert drafts(pair, NEXT_DAY) == {"alpha pays beta 1.00 EUR."}
    for change, message in (
        (RecordChange(call_id="none", seconds=1), "call not found"),
        (RecordChange(test_call, "", 1), "call not found"),
        (RecordChange(call_id="longer", seconds=60), "nothing to correct"),
    ):
        with pytest.raises(ConfigError, match=message):
            correct(pair, pair.alpha, DAY, change)


def test_a_call_at_midnight_keeps_its_record_when_the_next_day_is_read_again(pair: Carriers) -> None:
    pair.start(deck("1.00"))
    for _ in range(2):
        pair.alpha.record(Cdr("midnight", at(30, 86_399), 60, False))
    pair.beta.record(Cdr("midnight", at(31, 1), 60, True))
    pair.sync()
    pair.agree_terms(deck("2.00"), FIRST_DAY + 30)
    assert drafts(pair, NEXT_DAY) == {"alpha pays beta 2.00 EUR."}


def test_calls_recorded_before_their_trunk_was_configured_are_reassigned(pair: Carriers) -> None:
    pair.start(deck("1.00"))
    pair.alpha.record(Cdr("a", at(30), 600, False))
    pair.beta.record(Cdr("a", at(30, 43_201), 600, True), is_linked=False)
    gaps = review(pair, pair.beta, DAY).gaps
    assert [(gap.kind, gap.calls, gap.seconds) for gap in gaps] == [("no-partner", 1, 600)]
    arguments = (
        pair.beta.client,
        AgentQueries([pair.beta], recognise=True).look_up_numbers,
        "alpha",
        parse_period_days(DAY),
    )
    send_reassignment(
        pair.beta.client, "alpha", find_reassignable(*arguments).records, previous="", reason="New", actor=""
    )
    with pytest.raises(ConfigError, match="no further records"):
        find_reassignable(*arguments)
    assert settle(pair, pair.beta, DAY) == "alpha pays beta 10.00 EUR."
    assert review(pair, pair.beta, DAY).gaps == []


def test_a_reassigned_record_keeps_its_corrected_duration(pair: Carriers) -> None:
    pair.start(deck("1.00"))
    pair.alpha.record(Cdr("a", at(30), 120, False))
    pair.beta.record(Cdr("a", at(30), 600, True), is_linked=False)
    pair.sync()
    look_up = AgentQueries([pair.beta], recognise=True).look_up_numbers
    records = find_reassignable(pair.beta.client, look_up, "alpha", parse_period_days(DAY)).records
    send_reassignment(pair.beta.client, "alpha", records, previous="", reason="New", actor="")
    correct(pair, pair.beta, DAY, RecordChange(records[0].place, seconds=120))
    # This chain has no third member, so the record returns to the account that it leaves.
    send_reassignment(pair.beta.client, "alpha", records, previous="alpha", reason="Moved", actor="")
    assert settle(pair, pair.beta, DAY) == "alpha pays beta 2.00 EUR."


def test_an_agreed_note_is_on_exactly_one_statement(pair: Carriers) -> None:
    pair.start(deck("1.00"))
    old = parse_period_days("2026-10")
    notes = [
        propose_note(pair.alpha.client, "beta", old, kind=kind, amount=amount, comment="Old calls").id
        for kind, amount in (("debit", "12.50"), ("credit", "99"), ("credit", "7"))
    ]
    with pytest.raises(ConfigError, match="you cannot accept this note"):
        answer_note(pair.alpha.client, "beta", notes[0], "accept")
    answer_note(pair.beta.client, "alpha", notes[0][:8], "accept", amount="12.50")
    answer_note(pair.beta.client, "alpha", notes[1], "reject")
    assert adjustments(pair) == [(f"Note {notes[0][:8]} for 2026-10", "alpha", "12.50")]
    pair.call("a", at(31), 60)
    send(pair, pair.alpha, NEXT_DAY)
    assert settle(pair, pair.beta, DAY) == "beta pays alpha 12.50 EUR."
    with pytest.raises(Obstructed, match="out of date"):
        agree(pair, pair.beta, NEXT_DAY)
    assert settle(pair, pair.alpha, NEXT_DAY) == "alpha pays beta 1.00 EUR."
    with pytest.raises(Obstructed, match="no calls or adjustments"):
        send(pair, pair.alpha, "2027-02-01")


def test_billing_terms_set_zone_rounding_and_currencies(pair: Carriers) -> None:
    start_with(pair, 2, cycle="week", zone="America/New_York", rounding="up", currencies=["EUR", "USD"])
    pair.call("Sunday evening there", at(32, 5 * 3600 - 1), 2)
    pair.call("Monday there", at(32, 5 * 3600), 600)
    pair.call("back", at(30), 120, charged_by="alpha")
    assert [(one.period, one.state) for one in account(pair, pair.beta).periods] == [
        ("2027-W05", "running"),
        ("2027-W04", "due"),
    ]
    assert settle(pair, pair.alpha, "2027-W04") == "beta pays alpha 2.00 EUR. alpha pays beta 0.04 USD."
    calls = iter_posted_calls(pair.beta.client, pair.beta.tables, review(pair, pair.beta, "2027-W04"))
    assert [(call.price, call.currency) for call in calls] == [("2.0000", "EUR"), ("0.0400", "USD")]
    with pytest.raises(ConfigError, match=r"billed in both EUR and USD, so a claim must include calls"):
        claim(pair, pair.beta, "2027-W04", "shortfall", amount="5")


def test_a_difference_within_the_threshold_needs_no_approval_and_allows_no_dispute(pair: Carriers) -> None:
    start_with(pair, threshold=5_000, threshold_ppm=20_000)
    for day, seconds in ((30, 3_060), (31, 3_066)):
        pair.alpha.record(Cdr(str(day), at(day), 3_000, False))
        pair.beta.record(Cdr(str(day), at(day), seconds, True))
    with pytest.raises(ConfigError, match=r"threshold .*expected more than 1\.00 EUR, found 1\.00 EUR"):
        claim(pair, pair.alpha, DAY, "duration")
    assert settle(pair, pair.beta, DAY) == "alpha pays beta 51.00 EUR."
    with pytest.raises(Obstructed, match=r"differs by 1\.10 EUR"):
        settle(pair, pair.beta, NEXT_DAY)


def test_a_statement_is_signed_only_on_complete_and_unchanged_figures(pair: Carriers) -> None:
    pair.start(deck("1.00"))
    pair.call("a", at(30), 60)
    reviewed, days = review(pair, pair.beta, DAY).digest, parse_period_days(DAY)
    pair.beta.record(Cdr("b", at(30, 50_000), 60, True))
    for code in ("unread", "waiting"):
        with open_account(pair.beta.client, pair.beta.tables, "alpha", wait_s=0) as state:
            draft = state.draft(days, Basis(1))
            assert [obstacle.code for obstacle in state.find_obstacles(days, draft)] == [code]
        pair.beta.service.catch_up()
    with pytest.raises(StatementMismatch, match="changed since you reviewed"):
        send(pair, pair.beta, DAY, digest=reviewed)
    # Wrong figures are caught by themselves, whatever difference between the records is accepted.
    with pair.beta.tables.transaction():
        pair.beta.tables.db.execute("UPDATE book.settled SET price_ours = 1.5")
    send_statement(pair.beta.client, pair.beta.tables, "alpha", days, Approval())
    with pytest.raises(Obstructed, match=r"own records by 0\.50 EUR"):
        agree(pair, pair.alpha, DAY, force=True)
    assert agree(pair, pair.alpha, DAY, force=True, unexplained="0.50") == "alpha pays beta 2.50 EUR."
    (line,) = account(pair, pair.alpha).adjustments
    assert (line.causes, line.amount) == (["recount"], "-0.50")


def test_the_account_outlasts_the_state_of_the_chain(pair: Carriers) -> None:
    """The state forgets the statement of a day after 62 days, and a dispute 90 days after its end."""
    pair.start(deck("1.00"), rules=replace(RULES, silence=OverdueOutcome.ACCEPTED))
    pair.call("a", at(30), 60)
    pair.beta.record(Cdr("b", at(30, 50_000), 600, True))
    settle(pair, pair.beta, DAY, force=True)
    unanswered = claim(pair, pair.alpha, DAY, "volume")
    pair.chain.now_ms += 100 * DAY_MS
    pair.call("c", at(130), 60)
    claim(pair, pair.alpha, "2027-05-10", "shortfall", amount="5")
    assert len(pair.alpha.client.disputes_with("beta")) == len(pair.alpha.client.statements_with("beta")) == 1
    pair.beta.restart(is_rebuilt=True)
    assert adjustments(pair) == [(f"Dispute {unanswered[:8]} for {DAY}", "beta", "-10.00")]
    with pytest.raises(Obstructed, match="already agreed"):
        send(pair, pair.beta, "2027-01")


def test_billed_amounts_survive_deletion_of_numbers_and_keys(pair: Carriers) -> None:
    pair.start(deck("1.00"))
    pair.call("a", at(30), 60)
    pair.call("b", at(31), 120)
    settle(pair, pair.beta, DAY)
    settle(pair, pair.beta, NEXT_DAY)
    pair.alpha.vault.clear()
    pair.agree_terms(deck("1.00"), FIRST_DAY)
    assert (adjustments(pair), account(pair, pair.alpha).gaps) == ([], [])
    settle_note = propose_note(pair.alpha.client, "beta", (FIRST_DAY,) * 2, kind="debit", amount="1", comment="Fee")
    answer_note(pair.beta.client, "alpha", settle_note.id, "accept")
    settle(pair, pair.beta, "2027-02-01")
    delete_reference_keys(pair.alpha.client.key_store, FIRST_DAY + 30)
    request_reference_key_deletion(pair.alpha.client, "beta", FIRST_DAY + 30)
    pair.alpha.restart(is_rebuilt=True)
    assert adjustments(pair) == []
    assert [gap.kind for gap in account(pair, pair.alpha).gaps] == ["unpriced"]


def test_release_1_0_0_reads_the_same_balance_from_a_statement_with_adjustments(pair: Carriers) -> None:
    pair.start(deck("1.00"))
    pair.call("a", at(30), 60)
    settle(pair, pair.beta, DAY)
    pair.call("late", at(30, 50_000), 7)
    pair.call("b", at(31), 7)
    sync(pair)
    sent = send_statement(pair.beta.client, pair.beta.tables, "alpha", parse_period_days(NEXT_DAY))
    with_details, without = balance_document(sent.statement, sent.details), balance_document(sent.statement)
    assert with_details["amount"] == without["amount"] == "0.23"
    assert sum(Decimal(line["amount"]) for line in with_details["lines"]) == Decimal("0.23")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("Call-ID;Duration;Billsec\r\na@b;70;61,2\r\n\r\nc;9;0:01:05\r\n", [("", "a@b", 62), ("", "c", 65)]),
        ("record,seconds\nAB/1,0\n", [("ab/1", "", 0)]),
        ("call_id,duration (min)\na,2\n", "must be in seconds"),
        ('call_id,seconds\na,"1,200"\n', "invalid duration"),
        ("call_id,cost\na,2\n", "seconds"),
    ],
)
def test_corrections_file_is_parsed_and_invalid_ones_are_refused(tmp_path: Path, text: str, expected: Any) -> None:
    (path := tmp_path / "corrected.csv").write_text(text)
    if isinstance(expected, str):
        with pytest.raises(ConfigError, match=expected):
            read_changes(path, "correct")
    else:
        assert read_changes(path, "correct") == expected
