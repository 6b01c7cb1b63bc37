"""Deriving a dispute's outcome from the chain and its messages, including invalid messages."""

from types import SimpleNamespace
from typing import Any, cast

import pytest
from msgspec.structs import replace

from ledger.errors import ConfigError
from ledger.state.disputes import allowed_steps, award_digest
from ledger.state_entries import DisputeReason, DisputeStage
from ledgerd.carrier.settlement.disputes.arbitration import is_signed_by, sign_award
from ledgerd.carrier.settlement.disputes.disputes import parse_reason, summarize_dispute
from ledgerd.carrier.settlement.history.dispute_history import (
    disputed_records,
    find_dispute,
    make_ruling,
)
from ledgerd.carrier.settlement.messages.claims import Award, Claim, SignedAward, award_document_digest
from ledgerd.carrier.settlement.messages.correspondence import Correspondence
from ledgerd.carrier.settlement.messages.encrypted_messages import MessageContents
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from ledgerd.cli.settle.dispute import describe_dispute
from ledgerd.rating.money import parse_amount
from tests.ledgerd.carrier.settlement.history.dispute_samples import (
    ARBITER,
    CLAIM,
    COUNTERED,
    ID,
    NOW_MS,
    OFFER,
    OPENED,
    STATE,
    FakeClient,
    letter,
)


def test_unanswered_claim_is_accepted_if_the_agreement_says_so() -> None:
    told = FakeClient(replace(STATE, due_ms=NOW_MS - 1), {OPENED: letter(CLAIM)})
    case = told.case()
    assert (case.state.stage, case.result) == (DisputeStage.ACCEPTED, 215)
    ruling = make_ruling(case, told.mail)
    assert (ruling.outcome, ruling.day, ruling.whole, ruling.result) == ("settled", 20_808, 215, 215)
    assert [call.amounts for call in ruling.calls] == [(215, 430)]
    assert disputed_records([case], told.mail) == ({f"{'01' * 32}/3", f"{'02' * 32}/4"}, 0)


def test_counter_offer_replaces_the_claimed_amount() -> None:
    state = replace(STATE, said_by=1, document=COUNTERED)
    letters = {OPENED: letter(CLAIM), COUNTERED: letter(OFFER, "bravo")}
    case = FakeClient(state, letters, ("bravo", "counter", COUNTERED)).case()
    shown = summarize_dispute("alfa", case)
    assert (shown.claimed, shown.standing, shown.result) == ("0.0215", "0.01", None)
    assert shown.turn == ["accept", "reject", "counter", "withdraw"]
    assert [one.words for one in shown.course] == ["look at your traces", ""]
    accepted = case._replace(state=replace(state, stage=DisputeStage.ACCEPTED, due_ms=None))
    assert (accepted.result, accepted.currency) == (100, "EUR")


@pytest.mark.parametrize(
    "claim",
    [
        replace(CLAIM, amount=216),
        replace(CLAIM, whole=900, amount=900),
        replace(CLAIM, statement=bytes(32)),
        replace(CLAIM, reason=DisputeReason.VOLUME),
        OFFER,
    ],
)
def test_inconsistent_claim_is_ignored(claim: Claim) -> None:
    case = FakeClient(replace(STATE, due_ms=NOW_MS - 1), {OPENED: letter(claim)}).case()
    assert case.claim is None
    assert make_ruling(case, Correspondence([], {}, 0)) is None
    assert summarize_dispute("bravo", case).claimed is None


def test_claim_from_the_wrong_member_or_a_mismatched_offer_is_ignored() -> None:
    assert FakeClient(STATE, {OPENED: letter(CLAIM, "bravo")}).case().claim is None
    letters = {OPENED: letter(CLAIM), COUNTERED: letter(replace(OFFER, whole=50, amount=1), "bravo")}
    state = replace(STATE, said_by=1, document=COUNTERED, stage=DisputeStage.ACCEPTED, due_ms=None)
    assert FakeClient(state, letters, ("bravo", "counter", COUNTERED)).case().result == 0


def test_dispute_stays_open_until_the_signed_award_is_received() -> None:
    award = Award(1, bytes(32), bytes(32), ID, 80, "half")
    digest = award_document_digest(award)
    signed = SignedAward(award, ARBITER.sign(award_digest(bytes(32), ID, digest)))
    assert is_signed_by(signed, ARBITER.public_key)
    assert not is_signed_by(replace(signed, award=replace(award, amount=81)), ARBITER.public_key)
    state = replace(STATE, stage=DisputeStage.DECIDED, document=digest, due_ms=None)
    step = ("bravo", "decide", digest)
    unknown = FakeClient(state, {OPENED: letter(CLAIM)}, step)
    assert (unknown.case().result, make_ruling(unknown.case(), unknown.mail).outcome) == (None, "open")
    case = FakeClient(state, {OPENED: letter(CLAIM), COUNTERED: ("bravo", MessageContents(award=signed))}, step).case()
    assert case.result == 80


def test_disputes_are_found_by_the_beginning_of_their_ids() -> None:
    told = cast("SettlementClient", FakeClient(STATE, {OPENED: letter(CLAIM)}))
    assert find_dispute(told, "0D0d").state == STATE
    for name in ("", "ff"):
        with pytest.raises(ConfigError, match="no such dispute"):
            find_dispute(told, name)


def test_next_step_is_described() -> None:
    case = FakeClient(STATE, {OPENED: letter(CLAIM)}).case()
    until = "If neither carrier acts by"
    assert describe_dispute(summarize_dispute("bravo", case))[-1].startswith(
        f"You may accept, reject or counter. {until}"
    )
    assert describe_dispute(summarize_dispute("bravo", case))[-1].endswith("the claim is accepted.")
    assert describe_dispute(summarize_dispute("alfa", case))[-1].startswith(f"You may withdraw. {until}")
    over = case._replace(state=replace(STATE, stage=DisputeStage.WITHDRAWN, due_ms=None))
    assert describe_dispute(summarize_dispute("alfa", over))[-1] == "Closed (withdrawn): alfa is credited 0.00 EUR."
    assert 'alfa claims 0.0215 EUR: "look at your traces"' in describe_dispute(summarize_dispute("alfa", over))[2]


def test_allowed_steps_depend_on_the_stage_and_the_side() -> None:
    names = [
        [step.name for step in allowed_steps(replace(STATE, stage=stage), own)]
        for own in (0, 1)
        for stage in DisputeStage
    ]
    assert names[: DisputeStage.ACCEPTED - 1] == [["WITHDRAW"], ["WITHDRAW", "REFER"], ["WITHDRAW", "DECIDE"]]
    assert names[7:10] == [
        ["ACCEPT", "REJECT", "COUNTER"],
        ["ACCEPT", "COUNTER", "REFER"],
        ["ACCEPT", "COUNTER", "DECIDE"],
    ]
    assert not any(names[3:7] + names[10:])


@pytest.mark.parametrize(
    ("text", "units"),
    [("12.50", 125_000), ("12,5", 125_000), ("0,125", 1_250), ("1.234,50", 12_345_000), ("1 234.5", 12_345_000),
     ("0,0423", 423), ("0", 0), ("1,234,567.89", 12_345_678_900)],
)  # fmt: skip
def test_amounts_are_parsed_in_common_number_formats(text: str, units: int) -> None:
    assert parse_amount(text) == units


def test_invalid_amount_or_unknown_reason_is_refused() -> None:
    for text in ("", "-1", "0.00001", "NaN", "1e99", "twelve", "9" * 30):
        with pytest.raises(ConfigError, match="invalid amount"):
            parse_amount(text)
    assert parse_reason(" Double Count") is parse_reason("double_count") is DisputeReason.DOUBLE_COUNT
    with pytest.raises(ConfigError, match="unknown reason"):
        parse_reason("length")


def test_an_award_is_bounded_by_what_is_in_dispute() -> None:
    """In the currency, as the arbiter has typed it, and not in the units of letters."""
    rules, claim = SimpleNamespace(arbiter=ARBITER.public_key), SimpleNamespace(whole=125_000)
    hearing: Any = SimpleNamespace(dispute=SimpleNamespace(rules=rules), claim=claim)
    with pytest.raises(ConfigError) as refused:
        sign_award(hearing, ARBITER, 125_001, "")
    assert (refused.value.expected, refused.value.actual) == ("at most 12.5000", "12.5001")
