"""Errors reach the API with request fields instead of options, and without commands."""

import msgspec
import pytest

from ledger.errors import ConfigError
from ledger.texts import Command, Setting, Text
from ledgerd.base.http.errors import problem_of
from ledgerd.carrier.billing.terms.proposed_terms import ProposedTerms
from ledgerd.carrier.service.account_api.api.endpoints import _to_api_error
from ledgerd.carrier.service.account_api.page_errors import body_fields, make_error_details
from ledgerd.carrier.service.account_api.page_requests import OfferRequest, RequestErrorDetails, Upload, WebPageRequest
from ledgerd.carrier.service.account_api.page_signing import uploaded_file
from ledgerd.carrier.settlement.agreements.proposal import draft_offer

PROPOSAL = WebPageRequest("propose", offer=OfferRequest("beta"))


def problem_for(error, request=PROPOSAL):
    """Return the problem document that a client receives for an error in the settlement service."""
    sent = msgspec.json.encode(make_error_details(error, body_fields(request)))
    return msgspec.to_builtins(problem_of(_to_api_error(msgspec.json.decode(sent, type=RequestErrorDetails))))


def refusal(ours, theirs=b"prefix,rate,currency\n44,0.1,EUR\n", **terms):
    with (
        pytest.raises(ConfigError) as raised,
        uploaded_file(Upload("ours.csv", ours)) as prices,
        uploaded_file(Upload("theirs.csv", theirs)) as their_prices,
    ):
        draft_offer("alpha", "beta", ProposedTerms(**terms), prices=prices, their_prices=their_prices)
    return raised.value


@pytest.mark.parametrize(
    ("terms", "option", "field"),
    [
        ({"first_day": "soon"}, "--from", "first_day"),
        ({"holidays": ("Easter",)}, "--holiday", "holidays"),
        ({"timezone": "Mars/Olympus"}, "--timezone", "timezone"),
        ({"billing_timezone": "Mars/Olympus"}, "--billing-timezone", "billing_timezone"),
        ({"their_currency": "1"}, "--their-currency", "their_currency"),
        ({"arbiter": "12"}, "--arbiter", "arbiter"),
        ({"call_rounding": "lots"}, "--call-rounding", "call_rounding"),
        ({"dispute_threshold": "much"}, "--dispute-threshold", "dispute_threshold"),
        ({"dispute_threshold_percent": "200"}, "--dispute-threshold-percent", "dispute_threshold_percent"),
    ],
)
def test_invalid_term_is_an_option_in_a_terminal_and_a_field_in_the_api(terms, option, field):
    error = refusal(b"prefix,rate,currency\n44,0.1,EUR\n", **terms)
    problem = problem_for(error)
    assert error.where == option
    assert (problem["field"], problem["reason"]) == (field, "invalid")
    assert problem["detail"].startswith(f"{field}: {problem['summary']}")


def test_hint_keeps_the_settings_that_the_request_has():
    error = refusal(b"prefix,rate,currency\n44,0.1,USD\n")
    problem = problem_for(error)
    assert error.hint.endswith("set --their-currency to EUR")
    assert problem["hint"].endswith("set their_currency to EUR")
    assert (problem["reason"], problem["hint_parts"][1]) == ("conflict", {"field": "their_currency"})


def test_hint_about_a_setting_that_the_request_lacks_is_replaced():
    error = refusal(b"prefix,colour\n44,red\n")
    problem = problem_for(error)
    assert error.hint == problem["hint"] == "Check the column's name and its cells"
    assert (error.where, problem["field"]) == ("ours.csv", "prices")
    assert problem["summary"].startswith("ours.csv: no rate column found")


def test_command_is_replaced_and_users_text_is_unchanged():
    hint = Text("Run ", Command("ledgerctl dispute list"), otherwise="See the Disputes page")
    problem = problem_for(ConfigError("too long", where=Setting("words"), actual="ledgerctl init --dev", hint=hint))
    assert problem["detail"] == "words: too long (found ledgerctl init --dev). See the Disputes page"
