"""What a statement bills, for small books that were worked out by hand. We are carrier 0, and the partner is 1."""

import pytest

from ledgerd.carrier.billing.postings.books import (
    Basis,
    Books,
    ClaimedCall,
    RateChange,
    Sums,
)
from ledgerd.carrier.billing.postings.lines import describe_payments, make_lines, make_payments
from ledgerd.carrier.billing.postings.posting import deviation
from ledgerd.carrier.billing.postings.tolerated import Tolerated
from ledgerd.rating.currencies import iso_places
from tests.ledgerd.carrier.billing.postings.small_books import (
    CALLS,
    CORRECTION,
    DISPUTE,
    LATE,
    MEMBERS,
    NOTE,
    OPEN,
    RATE,
    RECORDS,
    RECOUNT,
    UNPRICED,
    call,
    claim,
    closed,
    draft,
    line,
)


def billed(*groups, **facts):
    """Return the cause of each line, and its amount in the partner's favour."""
    return [(each.causes, each.amount if each.charged_by else -each.amount) for each in draft(*groups, **facts).entries]


def total(*groups, **facts):
    return sum(amount for _, amount in billed(*groups, **facts))


@pytest.mark.parametrize(
    ("currency", "ours", "theirs", "expected"),
    [
        ("EUR", 10_050, 40, "beta pays alpha 1.01 EUR."),
        ("EUR", 50, 10_040, "alpha pays beta 0.99 EUR."),
        ("JPY", 105_000, 4_000, "beta pays alpha 11 JPY."),
        ("CLF", 2, 1, "beta pays alpha 0.0001 CLF."),
    ],
)
def test_each_side_is_rounded_before_the_balance_is_taken(currency, ours, theirs, expected):
    entries = [line(ours, side=0, currency=currency), line(theirs, currency=currency)]
    assert describe_payments(make_payments(entries, MEMBERS, iso_places)) == expected


def test_adjustments_take_the_rounding_so_that_lines_add_up():
    entries = [line(10_045), line(130, LATE), line(240, NOTE), line(14_000, currency="JPY"), line(49, side=0)]
    assert [each.amount for each in make_lines(entries, MEMBERS, iso_places)] == ["1.00", "0.01", "0.03", "1", "0.00"]


def test_a_period_bills_its_own_days_by_the_record_that_counts():
    assert billed(*(call(day, 2 ** (day - 102)) for day in range(102, 107))) == [(CALLS, 14)]
    groups = call(103, 100, 101, outcome="matched"), call(103, 20, 30)
    assert (total(*groups), total(*groups, sender=1), total(*groups, is_legacy=True)) == (121, 131, 120)
    assert billed(*groups, days=None) == []


def test_open_parts_are_the_days_that_no_statement_has():
    assert Books(0, statements=[closed()]).open_parts((97, 105)) == [(97, 99), (103, 105)]


@pytest.mark.parametrize(
    ("groups", "facts", "expected"),
    [
        ([call(100, 70, 90, height=10)], {"sender": 1}, []),
        ([call(100, 70), call(102, 5, height=11), call(103, 1)], {}, [(CALLS, 1), (LATE, 5)]),
        ([call(100, 70), call(102, 0, height=11)], {}, [(LATE, 0)]),
        ([call(100, 70), call(102, 5, height=11), call(103, 1)], {"is_legacy": True}, [(CALLS, 1)]),
        ([call(100, 40, height=11, is_corrected=True)], {}, [(CORRECTION, -30)]),
        ([call(100, 40, height=11, is_corrected=True), call(100, 1, height=11)], {}, [(CORRECTION | LATE, -29)]),
        ([call(100, 40, height=11)], {"rate_changes": [RateChange(11, 0)]}, [(LATE | RATE, -30)]),
        ([call(100, 70, height=11)], {}, []),
        ([call(100, 80), call(100, 5, height=11)], {}, [(LATE, 5), (RECOUNT, 10)]),
        ([call(100, Sums(1, 61, 80)), call(100, 5, height=11)], {}, [(LATE, 15)]),
        ([], {}, [(RECOUNT, -70)]),
        ([call(100, UNPRICED)], {"rate_changes": [RateChange(11, 103, is_notice=True)]}, [(RATE, -70)]),
        ([call(100, UNPRICED)], {"rate_changes": [RateChange(10, 103), RateChange(11, 104)]}, []),
        ([call(100, 80)], {"final_before_day": 100}, [(RECOUNT, 10)]),
        ([call(100, 80), call(100, 5, height=11)], {"final_before_day": 101}, [(LATE, 5)]),
        ([call(100, 80, height=11, is_corrected=True), call(100, 9, heights=(5, 11))], {"final_before_day": 101}, []),
        ([call(100, 0, currency="")], {}, []),
        ([call(102, 0, currency="")], {}, []),
        ([call(99, 0, currency=""), call(103, 0, currency="")], {}, [(RECOUNT, -70)]),
    ],
)
def test_a_closed_period_is_adjusted_by_what_has_changed(groups, facts, expected):
    assert billed(*groups, statements=[closed(line(70))], **facts) == expected


def test_what_later_statements_billed_is_not_billed_again():
    late, first = call(100, 5, 8, height=15), closed()
    second = closed(line(8, LATE), days=(90, 90), height=20, sender=1)
    assert billed(late, statements=[first, second]) == []
    assert billed(late, statements=[first, second._replace(basis=Basis(1, is_legacy=True), entries=[])]) == [(LATE, 5)]
    assert billed(late, statements=[second._replace(entries=[]), first]) == [(LATE, 5)]
    assert billed(call(100, 70), statements=[closed(is_readable=False)]) == []
    assert billed(call(100, 70), statements=[closed(line(0, unpriced=1))]) == [(RATE, 70)]
    assert billed(call(103, 9), statements=[closed(line(4, LATE, OPEN))]) == [(CALLS, 9), (RECOUNT, -4)]


def test_a_note_is_billed_once():
    note = line(25, NOTE, OPEN)
    statements = [closed(note), closed(note, days=(90, 90))]
    assert [total(notes=[note], statements=statements[:count]) for count in range(3)] == [25, 0, -25]
    assert billed(notes=[note], is_legacy=True) == billed(statements=statements) == []


def test_deviation_adds_up_the_differences_of_each_direction_and_dispute():
    ours = [line(70), line(5, side=0), line(3, DISPUTE), line(1, LATE)]
    assert deviation(ours, [line(60), line(-5, side=0), line(-3, DISPUTE, side=0)]) == {"EUR": 21}
    assert deviation(ours, ours) == {}


@pytest.mark.parametrize("sender", [0, 1])
@pytest.mark.parametrize(
    ("rulings", "cost"),
    [
        ([claim(60, 100, 30)], 70),
        ([claim(60, 100, 30, opener=1)], 90),
        ([claim(60, 999, 30)], 70),
        ([claim(60, 100, 0, outcome="lapsed")], 100),
        ([claim(60, 100, 0, outcome="lapsed", opener=1)], 60),
        ([claim(60, 100, 0, outcome="lapsed", dispute_id=b"1"), claim(60, 100, 30)], 70),
        ([claim(60, 100, 30), claim(60, 100, 10, dispute_id=b"2")], 70),
        ([claim(60, 100, 30), claim(0, 0, 7, dispute_id=b"2", calls=[])], 63),
        ([claim(60, 60, 7)], 93),
    ],
)
def test_a_dispute_decides_the_cost_whoever_sends(rulings, cost, sender):
    assert total(call(103, 60, 100, records=RECORDS), rulings=rulings, sender=sender) == cost
    disputed, before = call(100, 60, 100, records=RECORDS), line((60, 100)[sender])
    facts = {"rulings": [each._replace(day=102) for each in rulings], "sender": 1 - sender}
    entries = draft(disputed, statements=[closed(before, sender=sender)], **facts).entries
    assert before.amount + total(disputed, statements=[closed(before, sender=sender)], **facts) == cost
    assert billed(disputed, statements=[closed(before, *entries, sender=sender)], **facts) == []


@pytest.mark.parametrize(
    ("changes", "facts", "cost"),
    [
        ({"heights": (21, 20)}, {}, 70),
        ({"heights": (5, 21)}, {}, 170),
        ({"recorded": (UNPRICED, UNPRICED)}, {}, 170),
        ({}, {"rate_changes": [RateChange(21, 0)]}, 170),
        ({}, {"rate_changes": [RateChange(21, 0, is_notice=True)]}, 70),
        ({"currency": "USD"}, {}, 60),
        ({"charged_by": 0}, {}, -130),
        ({"records": (None, None)}, {"final_before_day": 74}, 60 - 30),
        ({"records": (None, None)}, {"final_before_day": 75}, 60 + 170),
        ({"records": (None, None)}, {}, 60 - 30),
        ({"day": 106}, {}, 0),
    ],
)
def test_a_claimed_price_counts_only_if_the_recorded_one_may_have_changed(changes, facts, cost):
    disputed = call(103, 60, 100, records=RECORDS)._replace(**changes)
    assert total(disputed, rulings=[claim(60, 200, 30)], **facts) == cost


def test_a_result_is_shared_among_calls_without_losing_a_unit():
    calls = [ClaimedCall(1, (name, None), (60, 60), (0, 10)) for name in "wxyz"]
    groups = [call(106, 0, 10, records=("w", None)), call(103, 0, 10, records=("x", None), currency="USD")]
    groups += [call(100, 0, 10, records=("y", None)), call(103, 0, 10, records=("z", None))]
    facts = {"statements": [closed(line(0))], "rulings": [claim(0, 40, 10, calls=calls)]}
    assert billed(*groups, **facts)[2:] == [(DISPUTE, 10 - 3), (DISPUTE, 10 - 2)]
    facts["rulings"].insert(0, claim(0, 10, 0, calls=calls[:1], dispute_id=b"1"))
    assert total(*groups, **facts) == 15


def test_unnamed_calls_of_a_claim_are_billed_by_the_sender():
    groups, rulings = [call(103, 60, 100, records=RECORDS), call(103, 10, 50)], [claim(60, 100, 20, whole=80)]
    assert [total(*groups, rulings=rulings, sender=sender) for sender in (0, 1)] == [130, 130]


def test_disputes_leave_alone_what_they_cannot_decide():
    disputed, lapsed = call(100, 60, 100, records=RECORDS), claim(60, 100, 0, outcome="lapsed", day=102)
    facts, other = {"statements": [closed(line(60), line(3, DISPUTE))]}, claim(0, 0, 1, calls=[], dispute_id=b"z")
    assert total(disputed, rulings=[lapsed._replace(outcome="open"), other], **facts) == -1
    assert total(disputed, rulings=[lapsed], final_before_day=101, **facts) == 0
    assert total(disputed._replace(records=("a", None)), rulings=[lapsed], **facts) == -3
    assert total(rulings=[claim(60, 100, 30, day=102)], final_before_day=101, **facts) == 7
    credited = [closed(line(100), line(30, DISPUTE, side=0), sender=1)]
    assert billed(disputed, rulings=[claim(60, 100, 30, day=102), other], statements=credited) == [(DISPUTE, -1)]


@pytest.mark.parametrize(("outcome", "expected"), [("settled", {"EUR": 70, "USD": -60}), ("lapsed", {"USD": 40})])
def test_a_settled_dispute_keeps_its_currency_after_new_terms(outcome, expected):
    disputed, ruling = call(103, 60, 100, records=RECORDS, currency="USD"), claim(60, 100, 30, outcome=outcome)
    entries = draft(disputed, rulings=[ruling], rate_changes=[RateChange(21, 0)]).entries
    assert {entry.currency: entry.amount for entry in entries[1:]} == expected


def test_differences_and_gaps_are_those_of_calls_billed_for_the_first_time():
    groups = [
        call(100, 70, 99),
        call(106, 1, 50),
        call(103, 60, 100, records=RECORDS),
        call(103, 5, 8),
        call(104, 9, 5),
    ]
    groups += [
        call(103, 1, tolerated=Tolerated(9, 0, 20)),
        call(103, UNPRICED),
        call(103, 2, Sums(), outcome="waiting"),
    ]
    groups.append(call(105, 4, UNPRICED, unknown=Sums(1, 60), height=12))
    result = draft(*groups, statements=[closed(line(70))], rulings=[claim(60, 100, 30)])
    assert (result.differences, result.tolerated) == ({"EUR": (11, 27)}, {"EUR": Tolerated(9, 0, 20)})
    assert (result.unpriced, result.waiting, result.unknown) == (Sums(1, 60),) * 3
    assert (result.height, result.billed_height, result.lacks_terms) == (12, 12, False)
    assert draft(call(103, 0, currency="")).lacks_terms
    rerated = draft(call(100, UNPRICED), statements=[closed(line(70))], rate_changes=[RateChange(11, 0)])
    assert rerated.unrated == rerated.unpriced == Sums(1, 60)


def test_new_prices_that_widen_an_accepted_difference_are_reported():
    def repriced(*groups, sender=1, **facts):
        return draft(*groups, statements=[closed(line(100), sender=sender)], **facts).repriced

    assert repriced(call(99, 1), call(100, 60, 130)) == {"EUR": 30}
    assert repriced(call(100, 100, 110), call(101, 100, 105)) == {"EUR": 15}
    assert repriced(call(100, 60, 130), call(100, 1, 5, height=11)) == {"EUR": 26}
    assert repriced(call(100, 60, 90)) == repriced(call(100, 130, 160), sender=0) == {}
    conceded = [claim(60, 100, 0, outcome="lapsed", day=102)]
    assert repriced(call(100, 60, 130, records=RECORDS), rulings=conceded) == {"EUR": 30}
    assert repriced(call(100, 125, 130, records=RECORDS), rulings=conceded) == {"EUR": 5}
    assert repriced(call(100, 60, 130, records=RECORDS), call(101, 0, 4), rulings=conceded) == {"EUR": 34}
    assert repriced(call(100, 60, 130, records=RECORDS), rulings=[claim(60, 100, 0, day=102)]) == {}
    assert repriced(call(100, 60, 130, outcome="matched")) == {}
    both_ways = [closed(line(100), line(100, side=0), sender=1)]
    assert draft(call(100, 60, 130), call(100, 120, 80, charged_by=0), statements=both_ways).repriced == {"EUR": 50}


def test_what_the_partner_gains_on_its_word_alone_is_reported():
    disputed, theirs = call(103, 60, 100, records=RECORDS), claim(80, 100, 10, opener=1)
    new_terms = {"rate_changes": [RateChange(21, 0)]}
    assert draft(disputed, rulings=[theirs]).unconfirmed == {}
    assert draft(disputed, rulings=[theirs], **new_terms).unconfirmed == {"EUR": 20}
    assert draft(disputed, rulings=[claim(60, 200, 10)], **new_terms).unconfirmed == {}
    assert draft(disputed._replace(heights=(21, 5)), rulings=[theirs]).unconfirmed == {"EUR": 20}
    understated = [theirs._replace(whole=15)]
    assert [draft(disputed, rulings=understated, sender=side).unconfirmed for side in (0, 1)] == [{}, {"EUR": 5}]
    final = {"statements": [closed(line(100), sender=1)], "final_before_day": 101}
    assert draft(rulings=[claim(80, 50, 10, opener=1, day=102)], **final).unconfirmed == {"EUR": 30}
    our_call = ClaimedCall(0, RECORDS, (60, 60), (50, 80))
    assert draft(rulings=[theirs._replace(day=102, calls=[our_call], whole=-60)], **final).unconfirmed == {"EUR": 60}
    assert draft(disputed, rulings=[theirs], sender=1).unconfirmed == {}
    understated.append(claim(3, 0, 1, opener=1, calls=[], dispute_id=b"2"))
    assert draft(disputed, rulings=understated, sender=1).unconfirmed == {"EUR": 8}


@pytest.mark.parametrize(
    ("changes", "claimed", "expected"),
    [
        ({"heights": (21, 5)}, {"records": (None, "b")}, {"EUR": 80}),
        ({"heights": (20, 5)}, {"records": (None, "b")}, {"EUR": 20}),
        ({"heights": (21, 5), "is_corrected": True}, {"records": (None, "b")}, {"EUR": 20}),
        ({"charged_by": 0}, {"charged_by": 0, "amounts": (45, 25)}, {"EUR": 15}),
        ({"charged_by": 0, "currency": "USD"}, {"charged_by": 0}, {"USD": 60}),
    ],
)
def test_a_claimed_price_is_compared_with_our_record_at_the_time_of_the_claim(changes, claimed, expected):
    theirs = claim(80, 100, 10, opener=1, day=106)
    ours = claim(0, 0, 0, calls=[ClaimedCall(1, ("x", None), (0, 0), (0, 0))], dispute_id=b"1")
    rulings = [ours, theirs._replace(calls=[theirs.calls[0]._replace(**claimed)])]
    disputed = call(103, 60, 100, records=RECORDS, **changes)
    assert draft(disputed, rulings=rulings, rate_changes=[RateChange(21, 0)]).unconfirmed == expected


@pytest.mark.parametrize(
    ("day", "billed_before", "result", "is_reported"),
    [(100, 100, 20, False), (100, 100, 10, True), (100, 90, 20, True), (103, 0, 20, True)],
)
def test_an_unconfirmed_price_is_reported_whenever_its_call_is_billed(day, billed_before, result, is_reported):
    facts = {"statements": [closed(line(billed_before), sender=1)], "rate_changes": [RateChange(21, 0)], "sender": 1}
    shown = draft(call(day, 60, 100, records=RECORDS), rulings=[claim(80, 100, result, opener=1)], **facts)
    assert shown.unconfirmed == ({"EUR": 20} if is_reported else {})


def test_a_claim_that_repeats_a_decided_call_gains_no_more_than_its_result():
    prices = {"x": (10, 0), "y": (0, 20), "z": (0, 10)}
    calls = [ClaimedCall(1, (name, None), (60, 60), amounts) for name, amounts in prices.items()]
    groups = [call(103, *amounts, records=(name, None)) for name, amounts in prices.items()]
    rulings = [claim(10, 0, 0, calls=calls[:1], dispute_id=b"1"), claim(0, 20, 20, calls=calls)]
    assert total(*groups, rulings=rulings, sender=1) == 30 - 20


def test_two_claimed_records_that_are_paired_later_replace_their_call_once():
    calls = [ClaimedCall(1, ("a", None), (60, 0), (60, 0)), ClaimedCall(1, (None, "b"), (0, 60), (0, 100))]
    assert total(call(103, 60, 100, records=RECORDS, height=21), rulings=[claim(60, 100, 40, calls=calls)]) == 60


def test_the_result_of_a_claim_without_a_difference_has_its_own_line():
    assert billed(call(103, 60, records=RECORDS), rulings=[claim(60, 60, 7)]) == [(CALLS, 60), (DISPUTE, -7)]


def test_a_call_that_can_no_longer_be_billed_makes_no_difference():
    corrected = call(100, 60, 100, height=11, is_corrected=True)
    assert draft(corrected, statements=[closed()], final_before_day=101).differences == {}


def test_a_corrected_call_that_loses_its_price_is_stated_even_if_it_was_free():
    (entry,) = draft(call(100, UNPRICED, height=11, is_corrected=True), statements=[closed(line(0))]).entries
    assert (entry.amount, entry.unpriced) == (0, 1)


def test_a_line_names_its_causes_and_its_dispute():
    lines = make_lines([line(1, LATE | RATE), line(1, DISPUTE)], MEMBERS)
    assert [each.text.split(" for ")[0] for each in lines] == ["Late calls and rate changes", "Dispute 64646464"]
