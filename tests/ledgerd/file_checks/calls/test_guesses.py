"""Reports state which rows of a call file were omitted and what was assumed."""

from contextlib import closing

import pytest

from ledger.errors import ConfigError
from ledgerd.file_checks.calls.call_file_pricing import rate_calls
from ledgerd.file_checks.calls.report import ComparisonReport
from ledgerd.file_checks.verdict.choices import Choices

DECK = "prefix,rate (EUR),increment\n1,0.01,1/1\n212,0.30,1/1\n44,0.06,1/1\n49,0.12,1/1\n61,0.03,1/1\n91,0.04,1/1\n"
HEADER = "start,caller,called,billsec"


def calls(numbers, more="", time="2026-11-10 10:{:02}:00", seconds=60):
    return [f"{time.format(at)},anonymous,{number},{seconds}{more}" for at, number in enumerate(numbers)]


def write(folder, **files):
    for name, lines in files.items():
        (folder / f"{name}.csv").write_text(lines if isinstance(lines, str) else "\n".join(lines))
    return [folder / f"{name}.csv" for name in files]


def report(folder, ours, theirs, deck=DECK, **choices):
    with closing(ComparisonReport(*write(folder, ours=ours, theirs=theirs, deck=deck), Choices(**choices))) as result:
        return result.to_json()


LONDON = [f"+44207946010{at}" for at in range(6)]


def test_every_row_is_counted_in_exactly_one_category(tmp_path):
    def row(minute, called, seconds=60, direction="out", trunk="alpha", day=10):
        return f"2026-11-{day} 10:{minute:02}:00.5,+442079460900,{called},{seconds},{direction},{trunk}"

    header = f"{HEADER},direction,trunk"
    rows = [
        *(row(1, LONDON[0]), row(1, LONDON[0]), row(2, LONDON[1], "NULL"), row(3, LONDON[2], 120, "in")),
        *(row(4, "4415", 180), row(5, LONDON[3], 240, trunk="bravo"), row(6, LONDON[4], 300, day=11)),
        *(header, ",,,,,", row(7, LONDON[5], "soon"), row(8, "+33199001234", 360)),
    ]
    with rate_calls(*write(tmp_path, ours=[header, *rows], deck=DECK), Choices(where=("Trunk=AL*",))) as files:
        files.restrict_to_period(1_794_268_800_000, 1_794_355_200_000)
        (reconciliation,) = files.reconciliations()
        subjects = {guess.subject for guess in files.guesses()}
    assert (reconciliation.rows, reconciliation.parts) == (10, (
        ("rated", 1, 60), ("not answered", 1, 0), ("inbound", 1, 120), ("internal", 1, 180), ("other trunk", 1, 240),
        ("outside the period", 1, 300), ("repeated", 1, 60), ("joined", 0, 0), ("unreadable", 2, 0),
        ("without a rate", 1, 360),
    ))  # fmt: skip
    assert subjects == {"time zone", "unreadable rows", "calls without a rate"}


@pytest.mark.slow
def test_alternative_amount_matches_the_result_of_the_suggested_option(tmp_path):
    """These are numbers in New York, but also national numbers in other countries."""
    rows = [HEADER, *calls(f"917555010{at}" for at in range(6))]
    guessed = report(tmp_path, rows, rows)
    assumption = guessed["assumptions"][0]
    option, country = assumption["option"].split()
    assert (guessed["amount_ours"], guessed["provisional"], option) == ("0.06", True, "--country")
    answered = report(tmp_path, rows, rows, country=country)
    assert (answered["amount_ours"], answered["provisional"]) == (assumption["other_amount"], False)
    assert answered["amount_ours"] != "0.06"


@pytest.mark.parametrize(
    ("number", "choices", "amount"),
    [
        ("212555010{}", {"country": "1"}, 600),
        ("01144207946010{}", {"country": "1"}, 3_600),
        ("9212555010{}", {"country": "1", "strip_prefix": ("9",)}, 600),
        ("0207946010{}", {"country": "44"}, 3_600),
        ("21252012340{}", {"country": "1"}, 18_000),
        ("440144207946010{}", {"strip_prefix": ("4401",)}, 3_600),
    ],
)
def test_numbers_follow_the_numbering_plan(tmp_path, number, choices, amount):
    files = write(tmp_path, ours=[HEADER, *calls(number.format(at) for at in range(6))], deck=DECK)
    with rate_calls(*files, Choices(**choices)) as rated:
        assert (rated.totals().amounts["our amount"], rated.guesses()) == (amount, [])


def test_a_second_trunk_or_calls_to_our_own_number_are_pointed_out(tmp_path):
    outbound = [f"2026-11-10 10:0{at}:00,+442079460900,{number},60,alpha" for at, number in enumerate(LONDON)]
    rows = [f"{HEADER},trunk", *outbound, "2026-11-10 11:00:00,+493023125101,+442079460900,60,bravo"]
    files = write(tmp_path, ours=rows, deck=DECK)
    with rate_calls(*files, Choices()) as rated:
        options = [guess.alternatives[0].options for guess in rated.guesses()]
    assert options == [{"where": ("called!=*79460900",)}, {"where": ("trunk=alpha",)}]
    with pytest.raises(ConfigError, match=r"no row has this value.*alpha, bravo"):
        rate_calls(*files, Choices(where=("trunk=charlie",)))


@pytest.mark.slow
def test_calls_of_an_account_that_only_the_supplier_has_are_not_left_out(tmp_path):
    theirs = [f"{HEADER},account", *calls(LONDON, ",ours"), *calls(LONDON[:3], ",other", "2026-11-10 12:{:02}:00")]
    result = report(tmp_path, [HEADER, *calls(LONDON)], theirs)
    assert (result["amount_theirs"], result["provisional"]) == ("0.54", True)
    assert "their amount is 0.36 EUR instead of 0.54: use --where 'account!=other'" in result["notes"][0]


@pytest.mark.slow
def test_a_measured_time_zone_decides_the_rate(tmp_path):
    deck = "prefix,rate,increment,from\n44,0.1,1/1,2026-01-01T00:00:00Z\n44,0.3,1/1,2026-11-11T00:00:00Z\n"
    ours = [HEADER, *calls(LONDON, time="2026-11-10 20:{:02}:00")]
    zoned = report(tmp_path, ours, [HEADER, *calls(LONDON, time="2026-11-11T01:{:02}:00Z")], deck)
    assert (zoned["amount_ours"], zoned["amount_theirs"], zoned["provisional"]) == ("1.80", "1.80", False)
    unzoned = report(tmp_path, ours, [HEADER, *calls(LONDON, time="2026-11-11 01:{:02}:00")], deck)
    assert unzoned["verdict"].startswith("Provisional (check: time zone)")


def test_the_suppliers_charge_and_billed_duration_are_checked(tmp_path):
    theirs = [f"{HEADER},Billed Duration,Cost", *calls(LONDON, ",60,-0.06")]
    theirs[1] = theirs[1].replace("-0.06", "-0.12")
    theirs[2] = theirs[2].replace(",60,-", ",120,-")
    result = report(tmp_path, [HEADER, *calls(LONDON)], theirs)
    assert (result["amount_theirs"], result["amount_charged"], result["charged_differently"]) == ("0.36", "0.42", 2)
    assert result["verdict"].startswith("They charge 0.42 EUR, 0.06 more than the rate deck price")


def test_times_in_another_format_far_down_the_file_are_read(tmp_path):
    rows = [HEADER, *calls(LONDON * 10) * 11, *calls(LONDON, time="11/13/2026 10:{:02}:00 AM")]
    with rate_calls(*write(tmp_path, ours=rows, deck=DECK), Choices()) as files:
        assert files.reconciliations()[0].part("rated").rows == 666


def test_answer_time_contradicted_by_the_duration_is_flagged(tmp_path):
    """This platform writes a connect time for failed calls too."""
    rows = [f"2026-11-10 10:0{at}:05,2026-11-10 10:0{at}:35,{LONDON[at]},{30 * (at % 2)}" for at in range(6)]
    with rate_calls(*write(tmp_path, ours=["connect,end,called,seconds", *rows], deck=DECK), Choices()) as files:
        (guess,) = files.guesses()
    assert guess.alternatives[0].options == {"ours_columns": {"talk": "seconds"}}


def test_lrn_from_one_file_applies_to_both_and_a_missing_one_is_flagged(tmp_path):
    numbers, deck = [f"+1212555010{at}" for at in range(4)], "LRN prefix,rate,increment\n1212,0.01,1/1\n1605,0.20,1/1\n"
    result = report(tmp_path, [f"{HEADER},lrn", *calls(numbers[:3], ",6055550100")], [HEADER, *calls(numbers)], deck)
    assert (result["amount_ours"], result["amount_theirs"], result["provisional"]) == ("0.60", "0.61", True)
    assert result["notes"][0].startswith("the LRN is unknown for 1 call found only in theirs.csv")


def test_charge_column_with_an_unknown_name_is_detected(tmp_path):
    unanswered = calls(LONDON[:1], ",0.00", "2026-11-10 12:{:02}:00", seconds=0)
    result = report(tmp_path, [HEADER, *calls(LONDON)], [f"{HEADER},hinta", *calls(LONDON, ",0.12"), *unanswered])
    assert (result["amount_theirs"], result["amount_charged"]) == ("0.36", "0.72")


def test_unanswered_calls_are_ignored_if_the_other_file_lists_none(tmp_path):
    theirs = [HEADER, *calls(LONDON)]
    ours = [*theirs, *calls(LONDON, time="2026-11-10 12:{:02}:00", seconds=0)]
    assert report(tmp_path, ours, theirs)["verdict"].endswith("every answered call matches.")


def test_a_file_of_only_extensions_has_internal_calls(tmp_path):
    with rate_calls(*write(tmp_path, ours=[HEADER, *calls(["204", "4415"])], deck=DECK), Choices()) as files:
        (reconciliation,) = files.reconciliations()
        (guess,) = files.guesses()
    assert reconciliation.part("internal") == ("internal", 2, 120)
    assert "2 calls to extensions" in guess.reading
    assert str(guess.statement()).endswith("--ours-columns called=NAME")


@pytest.mark.parametrize("their_attempts", [0, 1])
def test_unanswered_attempts_are_no_mismatches_even_if_one_is_repeated_or_listed_by_both(tmp_path, their_attempts):
    attempts = calls(LONDON, time="2026-11-10 12:{:02}:00", seconds=0)
    extra = calls(LONDON[:1], time="2026-11-10 09:{:02}:00")
    ours = [HEADER, *calls(LONDON), *attempts, attempts[-1]]
    theirs = [HEADER, *calls(LONDON), *extra, *attempts[:their_attempts]]
    assert report(tmp_path, ours, theirs)["verdict"].endswith(f"1 of {len(LONDON) + 1} answered calls does not match.")
