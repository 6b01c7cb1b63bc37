"""What a workbook's origins mean, and what is asked if it does not say."""

import pytest

from ledger.errors import ConfigError, InputError
from ledgerd.carrier.settlement.agreements.proposal import ProposedTerms, draft_offer
from ledgerd.rating.decks.workbook.origin_conditions import INVALID_CALLER_RATE
from ledgerd.rating.decks.workbook.origin_groups import complement
from ledgerd.rating.schedule.stale_origins import find_origin_rate_gap, find_stale_origin_rate
from tests.ledgerd.rating.decks.workbook.kit import (
    FRANCE,
    JAMAICA,
    JAPAN,
    NIGERIA,
    REUNION,
    TARIFF,
    TOO_SHORT,
    UK,
    USA,
    WITHHELD,
    Account,
    Call,
    cents,
    time_ms,
    workbook,
)

pytestmark = pytest.mark.slow

FIXED, MOBILE = "493012345678", "491711234567"
HEADER = "Destination|Code|Rate (EUR)|Increment"
RATES = f"{HEADER}\nGermany|49|0.01|1/1\nGermany Mobile|4917|0.02|1/1\nEgypt|20|0.12|1/1"
ZONES = "Origin|Code\nZone 1|1\nZone 2|234"


def from_callers(*callers, called=MOBILE):
    return [Call(called, caller) for caller in callers]


def by_origin(*rows, zones=ZONES, rates=RATES):
    lines = "".join(f"\nGermany Mobile|4917|{row}" for row in rows)
    return {"Rates": rates, "Origin Rates": f"Destination|Code|Origin|Rate{lines}"} | (
        {"Origins": zones} if zones else {}
    )


@pytest.mark.parametrize(
    "sheets",
    [
        by_origin("Non-EEA|0.20", zones="Origin|Code\nEEA|33\nEEA|44"),
        by_origin("Rest of World|0.20", zones="Origin|Country\nEEA|France\nEEA|United Kingdom"),
        {
            "Rates": "Code|Rate EEA|Rate non-EEA|Increment\n49|0.02|0.20|1/1",
            "EEA countries": "Country|Code\nFrance|33\nUK|44",
        },
        {
            "Rates": RATES,
            "Non-EEA rates": "Destination|Rate\nGermany Mobile|0.20",
            "EEA": "Country|Code\nFrance|33\nUK|44",
        },
        {
            "Rates": f"{HEADER}|Origin\nGermany|49|0.02|1/1|EEA\nGermany|49|0.20|1/1|Non EEA",
            "Origins": "Origin|Codes\nEEA|33 44",
        },
    ],
)
def test_the_decks_own_eea_takes_precedence_over_ours(sheets, tmp_path):
    calls = from_callers(FRANCE, UK, REUNION, USA, WITHHELD, TOO_SHORT)
    assert cents(tmp_path, sheets, calls) == ([2, 2, 20, 20, 20, 20], ())


def test_our_eea_applies_if_the_deck_only_names_it(tmp_path):
    sheets = by_origin("Non-EEA|0.20", "Missing or invalid CLI|0.50", zones="")
    assert cents(tmp_path, sheets, from_callers(FRANCE, REUNION, UK, TOO_SHORT)) == ([2, 2, 20, 50], ())


@pytest.mark.parametrize("rest", ["Non-EEA", "Rest of World", "Zone 3"])
def test_all_other_callers_exclude_the_groups_with_and_without_a_rate(rest, tmp_path):
    zones = "Origin|Code\nEEA|33\nZone 1|1876\nZone 3|All others"
    calls = from_callers(FRANCE, JAMAICA, USA, JAPAN, WITHHELD)
    assert cents(tmp_path, by_origin("Zone 1|0.05", f"{rest}|0.20", zones=zones), calls) == ([2, 5, 20, 20, 20], ())


def test_an_origin_may_be_countries_or_codes(tmp_path):
    sheets = by_origin("Japan, Nigeria|0.05", "44; 1876|0.20", "Anonymous|0.30", zones="")
    calls = from_callers(JAPAN, NIGERIA, UK, JAMAICA, USA, WITHHELD)
    assert cents(tmp_path, sheets, calls) == ([5, 5, 20, 20, 2, 30], ())


@pytest.mark.parametrize(
    "sheets",
    [
        by_origin("1|0.05", "2|0.20", zones="Origin|Origin Code\n1|44\n2|234"),
        by_origin("Zone A|0.05", "Zone B|0.20", zones="Zone A|44\nZone B|234"),
        by_origin("Zone A|0.05", "Zone B|0.20", zones="Zone A|Zone B\n44|234\n41|"),
        {
            "Rates": f"{HEADER}|Origin Group\nGermany|49|0.01|1/1|\nGermany Mobile|4917|0.02|1/1|DE",
            "New Price": "Destination|Origin Group|Origin Detail|Rate\nGermany Mobile|DE|Tier 1|0.05\n"
            "Germany Mobile|DE|Tier 2|0.20",
            "Origin Codes": "Origin Group|Origin Detail|Origin Code\nDE|Tier 1|44\nDE|Tier 2|234\nFR|Tier 1|1",
        },
    ],
    ids=["numbered", "no header", "a column for each", "a table of origins for each destination"],
)
def test_groups_are_found_however_they_are_listed(sheets, tmp_path):
    charges, questions = cents(tmp_path, sheets, from_callers(UK, NIGERIA, USA))
    assert (charges, [question.subject for question in questions]) == ([5, 20, 2], [INVALID_CALLER_RATE])
    assert questions[0].is_default


def test_a_sheet_named_non_eea_is_about_callers_only_if_it_repeats_the_codes(tmp_path):
    calls = [Call(MOBILE, FRANCE), Call(MOBILE, USA), Call("911123456789", FRANCE)]
    callers = {"Rates": RATES, "Non-EEA": f"{HEADER}\nGermany Mobile|4917|0.20|1/1"}
    assert cents(tmp_path, callers, calls) == ([2, 20, None], ())
    destinations = {"Rates": RATES, "Non-EEA": f"{HEADER}\nIndia|91|0.20|1/1"}
    assert cents(tmp_path, destinations, calls) == ([2, 2, 20], ())
    _, (question,) = cents(tmp_path, destinations | {"Non-EEA": "Code|Price\n91|0.20"}, calls)
    assert "may describe the destinations" in question.reading


def test_invalid_callers_pay_the_general_rate_until_the_deck_or_the_user_says_otherwise(tmp_path):
    sheets, calls = by_origin("Zone 1|0.05", "Zone 2|0.20"), from_callers(USA, WITHHELD, TOO_SHORT)
    charges, (question,) = cents(tmp_path, sheets, calls)
    assert (charges, question.subject) == ([5, 2, 2], INVALID_CALLER_RATE)
    assert cents(tmp_path, sheets, calls, question.confirm) == ([5, 2, 2], ())
    assert cents(tmp_path, sheets, calls, question.alternatives[0].options) == ([5, 20, 20], ())
    stated = sheets | {"Terms": "Calls with an invalid A-number are charged at the highest rate"}
    assert cents(tmp_path, stated, calls) == ([5, 20, 20], ())
    _, (question,) = cents(tmp_path, sheets | {"Terms": "Calls without CLI count as Zone 2"}, calls)
    assert question.subject != INVALID_CALLER_RATE
    assert not question.is_default
    assert "count as Zone 2" in question.reading


def test_a_surcharge_follows_each_change_of_the_general_rate(tmp_path):
    sheets = {
        "Rates": f"{HEADER}|Setup fee|Effective|Status\n"
        "Germany|49|0.01|1/1|0|2027-03-01|\nGermany Mobile|4917|0.02|60/60|0.01|2027-03-01|\n"
        "Germany Mobile|4917|0.03|60/60|0.01|2027-03-10|Increase\nGermany Mobile|4917||||2027-03-25|Closed",
        "Surcharges": "Destination|Origin|Surcharge|Effective\n"
        "Germany Mobile|Non-EEA|0.10|2027-03-05\nGermany Mobile|Non-EEA|0.20|2027-03-15",
    }
    calls = [Call(MOBILE, USA, day, seconds=30) for day in (2, 6, 11, 16, 26)]
    assert cents(tmp_path, sheets, calls) == ([3, 13, 14, 24, 0.5], ())


def test_a_sheet_of_surcharges_that_calls_them_rates_is_a_question(tmp_path):
    sheets = {"Rates": RATES, "Surcharges": "Destination|Origin|Rate\nGermany Mobile|Non-EEA|0.10"}
    charges, (question,) = cents(tmp_path, sheets, from_callers(USA))
    assert (charges, "are added to" in question.reading) == ([12], True)
    assert cents(tmp_path, sheets, from_callers(USA), question.alternatives[0].options) == ([10], ())


def test_a_surcharge_for_a_country_is_asked_about_before_it_applies_to_its_mobile_networks(tmp_path):
    sheets = {"Rates": RATES, "OBR": "Country|Code|Non-EEA surcharge\nGermany|49|0.10"}
    calls = [Call(FIXED, USA), Call(MOBILE, USA), Call(MOBILE, FRANCE)]
    charges, (question,) = cents(tmp_path, sheets, calls)
    assert (charges, "49 to 4917" in question.reading) == ([11, 12, 2], True)
    assert cents(tmp_path, sheets, calls, question.alternatives[0].options) == ([11, 2, 2], ())


def test_a_longer_code_of_the_same_destination_keeps_the_rate_for_its_origin(tmp_path):
    rates = f"{RATES}\nGermany Mobile|49171|0.02|1/1\nGermany Paging|49179|0.04|1/1"
    calls = [Call(MOBILE, USA), Call("491791234567", USA)]
    assert cents(tmp_path, by_origin("Non-EEA|0.20", zones="", rates=rates), calls) == ([20, 4], ())


@pytest.mark.parametrize(
    ("sheets", "words"),
    [
        (by_origin("Zone 1|0.05", "Zone 9|0.20"), "no sheet defines the origin Zone 9"),
        (by_origin("Zone 1|0.05", zones="Origin|Country\nZone 1|Jamaica"), "has no codes for Jamaica"),
        (by_origin("Zone 1|0.05", "|0.07"), "names no origin"),
        ({"Rates": RATES, "OBR": "Destination|Origin|Rate (USD)\nGermany|Non-EEA|0.10"}, "several currencies"),
        ({"Rates": RATES, "OBR": "Destination|Origin|Rate\nGermany Cell|Non-EEA|0.10"}, '"Germany Cell"'),
        ({"Rates": RATES, "OBR": "Destination|Origin|Surcharge per call\nGermany|Non-EEA|0.10"}, "per call"),
        ({"Rates": RATES, "OBR": "Destination|Origin|Surcharge (%)\nGermany Mobile|Non-EEA|15"}, "in per cent"),
        ({"Rates": RATES, "OBR": "Destination|Zone 1|Zone 9\nGermany Mobile|0.1|0.2", "Origins": ZONES}, "Zone 9"),
        ({"Rates": RATES, "Surcharges": "Destination|Origin|Surcharge\nGermany Mobile|Non-EEA|15%"}, "is not used"),
    ],
)
def test_origin_rates_that_cannot_be_applied_leave_no_trace_and_are_asked_about(sheets, words, tmp_path):
    charges, questions = cents(tmp_path, sheets, from_callers(USA))
    assert charges == [2]
    assert any(words in question.reading for question in questions), questions


def test_errors_name_the_sheet_and_the_cause(tmp_path):
    with pytest.raises(InputError, match=r"sheet Origin Rates, lines 2, 3.*two rates"):
        Account(tmp_path).upload(by_origin("Zone 1|0.05", "Zone 1|0.06"))
    rates = f"{HEADER}|Origin\nGermany|49|0.02|1/1|Zone 1\nGermany|49|0.20|1/1|Zone 9"
    with pytest.raises(InputError, match="Zone 9"):
        Account(tmp_path).upload({"Rates": rates, "Origins": ZONES})


@pytest.mark.parametrize(
    ("sheets", "words"),
    [
        (by_origin("Zone 1|0.05", "Zone 2|0.20", zones=f"{ZONES}\nZone 2|1"), "in both Zone 1 and Zone 2"),
        (
            by_origin("Zone 1|0.05", zones=f"{ZONES}\nZone 1|441481\nZone 1|12125"),
            "1 of the codes of Zone 1, such as 441481",
        ),
        (
            by_origin("Zone 1|0.05", zones="Origin|Code|Effective\nZone 1|1|2026-01-15\nZone 1|44|2027-03-15"),
            "2027-03-15",
        ),
        ({"Rates": f"{HEADER}|Origin\nGermany|49|0.02|1/1|Zone 1", "Origins": ZONES}, "no general rate"),
        ({"Rates": f"{HEADER}|Origin\nGermany|49|0.02|1/1|Zone 1"}, "does not define the origins"),
        ({"Rates": RATES, "Surcharges": "Destination|Surcharge\nGermany Mobile|0.10"}, "outside the EEA"),
        ({"Rates": RATES, "OBR": "Code|Origin|Surcharge\n33|Non-EEA|0.10"}, "no rate to add them to"),
        ({"Rates": RATES, "OBR": "Code|Origin|Additional charge\n4917|Non-EEA|0.10"}, "are added to"),
        ({"Rates": RATES, "OBR": "Code|Origin|Rate\n4917|Non-EEA|22.5"}, "the amounts on sheet OBR are read"),
    ],
)
def test_what_the_origins_leave_open_is_asked_once(sheets, words, tmp_path):
    questions = Account(tmp_path).upload(sheets).questions
    assert any(words in question.reading for question in questions), questions
    assert Account(tmp_path).upload(sheets, *(question.confirm for question in questions)).questions == ()


def test_an_amendment_keeps_the_suppliers_own_eea(tmp_path):
    account = Account(tmp_path)
    account.upload(by_origin("Non-EEA|0.20", zones="Origin|Code\nEEA|33\nEEA|44"))
    account.upload({"Rates": "Code|Rate EEA|Rate non-EEA|Increment\n4917|0.03|0.30|1/1"}, mode="amend", day=10)
    assert account.charges(from_callers(UK, REUNION)) == [300, 3000]


def test_an_amendment_that_would_leave_an_outdated_origin_rate_is_a_warning(tmp_path):
    def warning(full_deck, amendment):
        account = Account(tmp_path)
        account.upload(full_deck)
        upload, staged = account.draft(amendment, mode="amend", day=10)
        after = account.store.read().rates(TARIFF).with_deck(upload, staged.file)
        return find_stale_origin_rate(after, upload, staged.file, time_ms(20))

    zoned, new_rate = by_origin("Zone 1|0.05"), {"Rates": f"{HEADER}\nGermany Mobile|4917|0.03|1/1"}
    surcharged = {"Rates": RATES, "OBR": "Destination|Origin|Surcharge\nGermany Mobile|Non-EEA|0.10"}
    assert warning(zoned, by_origin("Zone 1|0.06")) == warning(zoned, new_rate) == warning(surcharged, surcharged) == ""
    assert "changes the origin groups" in warning(zoned, by_origin("Zone 1|0.06", zones=f"{ZONES}\nZone 1|44"))
    assert "has no surcharge for 4917" in warning(surcharged, new_rate)
    assert "closes or blocks 4917" in warning(zoned, {"Rates": f"{HEADER}|Status\nGermany Mobile|4917|0.02|1/1|Closed"})


def test_a_full_deck_that_changes_a_group_before_its_new_rate_starts_is_a_warning(tmp_path):
    account = Account(tmp_path)
    account.upload(by_origin("Zone 1|0.05"))
    before, warnings = account.store.read().rates(TARIFF), []
    later = {"Origin Rates": "Destination|Origin|Rate|Effective\nGermany Mobile|Zone 1|0.06|2027-03-17"}
    for zones in (ZONES, f"{ZONES}\nZone 1|44"):
        upload, staged = account.draft(by_origin(zones=zones) | later, day=10)
        warnings.append(find_origin_rate_gap(before, before.with_deck(upload, staged.file), upload, staged.file))
    assert (warnings[0], "changes the origin groups for 4917" in warnings[1]) == ("", True)


def test_lists_of_callers_with_the_same_columns_stay_apart(tmp_path):
    sheets = {
        "Rates": RATES,
        "OBR": "Destination|Origin|Rate\nGermany Mobile|EEA|0.03\nGermany Mobile|Non-EEA|0.20",
        "EEA": "Country|Code\nFrance|33\nUK|44",
        "Non-EEA": "Country|Code\nUSA|1\nNigeria|234",
    }
    assert cents(tmp_path, sheets, from_callers(UK, USA, WITHHELD)) == ([3, 20, 20], ())


def test_an_offer_pins_the_decks_own_region_and_refuses_what_a_partner_would_price_differently(tmp_path):
    def offer(sheets):
        (tmp_path / "deck.xlsx").write_bytes(workbook(sheets))
        proposed = ProposedTerms(first_day="2027-03-01", currency="EUR")
        deck = draft_offer("alpha", "beta", proposed, prices=tmp_path / "deck.xlsx", their_prices=None).decks[0]
        return deck.conditions.inside, {row.condition for row in deck.rows}

    own_eea = by_origin("Non-EEA|0.20", "Invalid CLI|0.30", zones="Origin|Code\nEEA|33\nEEA|44")
    assert offer(own_eea) == (["33", "44"], {"", "outside", "no_number"})
    assert offer(by_origin("Zone 1|0.05", "Zone 2|0.20")) == ([], {"", "from 1", "from 234"})
    with pytest.raises(ConfigError, match="a rate for invalid callers beside lists"):
        offer(by_origin("Zone 1|0.05", "Invalid CLI|0.30"))


def test_the_complement_of_codes_covers_every_other_number_once():
    codes = {"1876", "33", "350", "7"}
    everything = [*codes, *complement(codes)]
    assert all(sum(str(number).startswith(code) for code in everything) == 1 for number in range(1000, 10_000))
