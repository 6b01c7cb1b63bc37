"""Dispute claims: their format, the calls they select, and their effect on either carrier's statement."""

from dataclasses import replace
from typing import Any

import msgspec
import pytest

from ledger.codec import encode
from ledger.state_entries import DisputeReason
from ledgerd.carrier.billing.formats.comments import Comment
from ledgerd.carrier.billing.postings.books import Basis
from ledgerd.carrier.billing.sums.account_calls import ChargedCalls
from ledgerd.carrier.billing.terms.partner_terms import ReportedPrice
from ledgerd.carrier.settlement.calls.disputed_calls import CallFilter, iter_calls_unknown_to_partner, select_calls
from ledgerd.carrier.settlement.messages.claims import CALLS_BYTES_MAX, CallSide, DisputedCall, split_for_messages
from ledgerd.rating.schedule.rates import OUTGOING
from tests.ledgerd.carrier.settlement.live_days import Carrier, follow
from tests.ledgerd.rating.days import DAY_MS, MIDNIGHT_MS, make_day

TODAY = MIDNIGHT_MS // DAY_MS
AROUND = (TODAY - 1, TODAY + 1)
CALL = DisputedCall(1, "UK mobile", [CallSide(bytes(32), 3, 61, 215), CallSide(b"1" * 32, 4, 121, 430)])


@pytest.fixture(name="sides")
def _sides(monkeypatch: pytest.MonkeyPatch) -> list[Carrier]:
    """Return a day as both carriers have it; records are named as on a chain."""
    name_records(monkeypatch)
    return list(follow(make_day(80, lambda _: 41_200, calls=600, common_ids=1.0), steps=2))


def name_records(monkeypatch: pytest.MonkeyPatch) -> None:
    """Name the made-up records as transactions do, the same for both carriers."""
    seen = Carrier.seen

    def named(self: Carrier, place: int, call: Any, *, is_ours: bool, leg: Any) -> Any:
        record = seen(self, place, call, is_ours=is_ours, leg=leg)
        name = f"{int(leg):064x}/{place}"
        if is_ours:
            self.numbers[name] = self.numbers[record.place]
        return record._replace(place=name)

    monkeypatch.setattr(Carrier, "seen", named)


def test_gain_of_a_call_depends_on_the_records_and_on_who_charges() -> None:
    assert (CALL.gain_for(0), CALL.gain_for(1)) == (215, 215)
    other = msgspec.structs.replace(CALL, charged_by=0)
    assert (other.gain_for(0), other.gain_for(1)) == (-215, -215)
    alone = msgspec.structs.replace(CALL, sides=[None, CALL.sides[1]])
    assert (alone.gain_for(0), alone.gain_for(1)) == (430, 430)


def test_each_dispute_reason_selects_the_matching_calls(sides: list[Carrier]) -> None:
    ours, _ = sides
    ((talk, only_ours, only_theirs),) = ours.tables.db.execute(
        """SELECT count(*) FILTER (why = 'talk'), count(*) FILTER (outcome = 'only-ours' AND seconds_ours > 0),
            count(*) FILTER (outcome = 'only-theirs' AND seconds_theirs > 0) FROM book.call"""
    ).fetchall()
    assert min(talk, only_ours, only_theirs) > 0

    def found(
        reason: DisputeReason,
        choice: CallFilter = CallFilter(),  # noqa: B008
        without: tuple[str, ...] = (),
    ) -> tuple[int, int]:
        chosen = select_calls(
            ours.tables,
            "bravo",
            AROUND,
            own=0,
            reason=reason,
            choice=choice,
            is_taken=lambda records, _: records[1] in without,
        )
        return len(chosen.calls), chosen.unpriced

    assert found(DisputeReason.DURATION) == (talk, 0)
    # What a call costs that only the partner has, it has to tell first.
    assert found(DisputeReason.VOLUME) == (only_ours, only_theirs)
    assert found(DisputeReason.RATE, CallFilter("only-ours")) == (only_ours, 0)
    assert found(DisputeReason.DURATION, CallFilter(direction="incoming")) == (0, 0)
    first = select_calls(ours.tables, "bravo", AROUND, own=0, reason=DisputeReason.DURATION).calls[0]
    assert first.sides[1] is not None
    assert found(DisputeReason.DURATION, without=(first.sides[1].record_place,)) == (talk - 1, 0)


def test_both_sides_select_the_same_calls_with_the_same_gain(sides: list[Carrier]) -> None:
    """Both find the same calls, with the same money: what one may gain by them, the other may."""
    found = [
        select_calls(side.tables, partner, AROUND, own=own, reason=DisputeReason.DURATION).calls  # type: ignore[arg-type]
        for own, (side, partner) in enumerate(zip(sides, ("bravo", "alfa"), strict=True))
    ]
    assert [(call.charged_by, call.sides) for call in found[0]] == [(call.charged_by, call.sides) for call in found[1]]
    assert sum(call.gain_for(0) for call in found[0]) == sum(call.gain_for(1) for call in found[1]) != 0
    gains = [abs(call.gain_for(0)) for call in found[0]]
    assert gains == sorted(gains, reverse=True)


def test_calls_unknown_to_the_partner_are_listed(sides: list[Carrier]) -> None:
    _, theirs = sides
    calls = list(iter_calls_unknown_to_partner(theirs.tables, "alfa", AROUND, own=1))
    assert calls
    assert all(call.sides[0] is None and call.sides[1] is not None for call in calls)
    assert sum(call.gain_for(1) for call in calls) > 0


def charged_by_bravo(carrier: Carrier) -> list[tuple[str, int, int]]:
    """Return the calls of bravo's statement, by one carrier's tables."""
    own = int(carrier.terms.partner == "alfa")
    (calls,) = ChargedCalls(carrier.tables, carrier.terms.partner, (TODAY, TODAY), own, Basis(1)).batches()
    return sorted((record, seconds, amount) for _, record, _, seconds, amount in calls)


def test_prices_reported_by_the_partner_fill_in_unpriced_calls(sides: list[Carrier]) -> None:
    """By both sides' tables, the partner's records then come to the same."""
    ours, theirs = sides
    calls = list(iter_calls_unknown_to_partner(theirs.tables, "alfa", AROUND, own=1))
    told = [
        ReportedPrice(side.record_place, OUTGOING, call.destination, side.amount)
        for call in calls
        if (side := call.sides[1]) is not None
    ]
    ours.matching.set_terms([replace(ours.terms, reported_prices=told)])
    assert charged_by_bravo(ours) == charged_by_bravo(theirs)
    chosen = select_calls(ours.tables, "bravo", AROUND, own=0, reason=DisputeReason.VOLUME)
    assert chosen.unpriced == 0
    named = {side.record_place for call in chosen.calls for side in call.sides if side is not None}
    assert named >= {one.place for one in told}
    alone = [row for row in ours.tables.differences() if row["outcome"] == "only-theirs" and row["seconds_theirs"]]
    assert alone
    assert all(row["worth"] > 0 for row in alone)


@pytest.mark.slow
def test_reported_prices_apply_to_records_that_are_read_later(sides: list[Carrier]) -> None:
    """A service that makes its tables anew has read all letters before the first block."""
    ours, theirs = sides
    calls = list(iter_calls_unknown_to_partner(theirs.tables, "alfa", AROUND, own=1))
    told = [
        ReportedPrice(side.record_place, OUTGOING, "", side.amount)
        for call in calls
        if (side := call.sides[1]) is not None
    ]
    day = make_day(80, lambda _: 41_200, calls=600, common_ids=1.0)
    later, _ = follow(day, steps=3, told=told)
    assert charged_by_bravo(later) == charged_by_bravo(theirs)
    assert ours.tables.read_position().last_id == later.tables.read_position().last_id


def test_many_calls_are_split_into_several_messages() -> None:
    calls = [msgspec.structs.replace(CALL, destination=destination) for destination in ("x", "\U0001f4de" * 60)] * 500
    parts = list(split_for_messages(calls))
    assert [call for part in parts for call in part] == calls
    assert 1 < len(parts) < 10
    assert all(len(encode(part)) <= CALLS_BYTES_MAX + 9 for part in parts)
    assert list(split_for_messages([])) == [[]]


@pytest.mark.parametrize(
    "text",
    [
        "+44 20 7183 8750",
        "02071838750",
        "call (020) 718-38-75",
        "1234567",
        "44/2071838",
        "٤٤٢٠٧١٨٣٨",
        "a\x00b",
        "x" * 501,
    ],
)
def test_comment_with_a_phone_number_or_invalid_text_is_refused(text: str) -> None:
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert(text, Comment)


@pytest.mark.parametrize(
    "text", ["", "On 4 Jan 2027, 09:12 to 10:45, 123,456 calls", "Grüße\nüber 3 Anrufe", "a 1 b 2 c 3 4 5 6 7"]
)
def test_ordinary_comments_are_accepted(text: str) -> None:
    assert msgspec.convert(text, Comment) == text
