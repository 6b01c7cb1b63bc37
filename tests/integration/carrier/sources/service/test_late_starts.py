"""A period that begins a day or more before a source's first call is not closed until a person decides."""

from datetime import timedelta

import pytest

from ledgerd.carrier.service import carrier_service as service
from ledgerd.carrier.sources.gaps import empty_hours
from tests.integration.carrier.sources.service.sources_kit import list_sources
from tests.integration.carrier.sources.service.test_unread_calls import make_day
from tests.integration.legs.kit import DAY, Carrier, amounts_of
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError, until


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    # The test's days may be any.
    monkeypatch.setattr(empty_hours, "is_holiday", lambda _day: False)
    with virtual_carrier(tmp_path, kind=Carrier) as alpha:
        yield alpha


def review(alpha, period):
    return alpha.request("GET", f"/chains/beta-own/v1/settlement/statements/beta/{period}")


def questions_about_starts(alpha):
    return [each for each in list_sources(alpha)["questions"] if "before" in each["text"]]


@pytest.mark.parametrize("remedy", ["import", "confirm"])
def test_the_missing_first_file_stops_the_closing(alpha, remedy):
    alpha.add_partners(DAY - timedelta(3))
    alpha.deliver([call for back in (2, 1, 0) for call in make_day(back)], "file")
    period = f"{DAY - timedelta(3)}..{DAY}"
    assert (alpha.close_day("gamma"), questions_about_starts(alpha)) == (
        {"gamma": amounts_of(make_day(0))["gamma"]},
        [],
    )
    closing = {"partner": "beta", "period": period, "step": "send"}
    with pytest.raises(RefusedError, match=r"an estimated 72 calls .* worth about"):
        alpha.request("POST", "/chains/beta-own/v1/settlement/balances", closing)
    (question,) = questions_about_starts(alpha)
    assert (question["size"]["calls"], bool(question["worth"]), review(alpha, period)["notices"]) == (72, True, [])
    if remedy == "import":
        alpha.deliver(make_day(3), "file")
    else:
        alpha.command("sources", "confirm", question["id"])
    assert (questions_about_starts(alpha), review(alpha, period)["notices"]) == ([], [])
    alpha.request("POST", "/chains/beta-own/v1/settlement/balances", closing)


def test_the_first_day_of_an_account_is_not_closed_empty(alpha):
    alpha.add_partners(DAY - timedelta(3))
    alpha.deliver([call for back in (2, 1, 0) for call in make_day(back)], "file")
    assert any("72 calls" in each["text"] for each in review(alpha, DAY - timedelta(3))["obstacles"])


def test_days_before_the_terms_are_no_question(alpha):
    alpha.add_partners(DAY - timedelta(2))
    alpha.deliver([call for back in (2, 1, 0) for call in make_day(back)], "file")
    assert (review(alpha, f"{DAY - timedelta(4)}..{DAY}")["obstacles"], questions_about_starts(alpha)) == ([], [])


@pytest.mark.parametrize("mishap", ["restart", "rebuild", "no routes"])
def test_a_closing_needs_no_earlier_review_to_find_the_missing_first_file(alpha, monkeypatch, mishap):
    alpha.add_partners(DAY - timedelta(3))
    alpha.deliver([call for back in (2, 1, 0) for call in make_day(back)], "file")
    alpha.stop()
    if mishap == "rebuild":
        (alpha.carrier.own_chain.settlement / "calls.duckdb").unlink()
    elif mishap == "no routes":
        # As while the agent of the partner's chain starts.
        monkeypatch.setattr(service, "destinations_of", lambda *_: {})
    alpha.restart()
    closing = {"partner": "beta", "period": f"{DAY - timedelta(3)}..{DAY}", "step": "send"}

    def read_refusal():
        with pytest.raises(RefusedError) as refusal:
            alpha.request("POST", "/chains/beta-own/v1/settlement/balances", closing)
        return str(refusal.value)

    # A rebuild is an obstacle of its own at first. No attempt may pass meanwhile.
    until(read_refusal, lambda text: "an estimated 72 calls" in text)
    (question,) = questions_about_starts(alpha)
    assert question["can_confirm"]
