"""A deck that is stored with a doubtful unit stops the closing of its calls. A missing increment is a notice."""

from datetime import timedelta
from decimal import Decimal

import pytest

from ledger.errors import StoreError
from ledgerd.carrier.backoffice.partners.partner_profiles import PartnerProfile
from tests.integration.carrier.backoffice.imports.sources_kit import carrier, list_sources, read_notice, review
from tests.integration.legs.kit import DAY, amounts_of, make_calls, upload
from tests.integration.service.whole_way_kit import RefusedError

CALLS = make_calls(20)
AMOUNT = amounts_of(CALLS)["beta"]
IN_CENTS = "Prefix,Rate,Increment\n44,6,60/60\n447,18,60/60\n"
WITH_TERMS = "Calls last at least 60 seconds\nPrefix,Rate\n44,0.06\n447,0.18\n"
PLAIN = "Prefix,Rate\n44,0.06\n447,0.18\n"
PER_SECOND = sum(Decimal("0.003" if "+447" in call.called else "0.001") * call.talk_s for call in CALLS)


def change_rates(alpha, text, *options, day=DAY):
    deck = alpha.carrier.path.with_name("deck.csv")
    deck.write_text(text)
    output = alpha.run("rates", "change", "beta", "--from", day, "--prices", deck, "--yes", *options)
    alpha.wait_until_idle()
    return " ".join(output.split())


def test_the_closing_waits_for_the_deck_to_be_uploaded_with_its_unit(tmp_path):
    with carrier(tmp_path) as alpha:
        alpha.deliver(CALLS, "import")
        assert "cannot be closed until you answer" in change_rates(alpha, IN_CENTS)
        with pytest.raises(RefusedError, match="20 calls"):
            alpha.close_day("beta")
        (question,) = list_sources(alpha)["questions"]
        assert Decimal(question["worth"]["amount"]) == 100 * AMOUNT
        assert f"upload the deck again from {DAY}" in question["text"]
        assert alpha.close_day("gamma") == {"gamma": amounts_of(CALLS)["gamma"]}
        assert "cannot be closed" not in change_rates(alpha, IN_CENTS, "--rate-unit", "cents")
        assert (list_sources(alpha)["questions"], alpha.close_day("beta")) == ([], {"beta": AMOUNT})


@pytest.mark.parametrize("text", [WITH_TERMS, PLAIN], ids=["increment in a text", "no increment"])
def test_a_missing_increment_is_a_notice_until_the_deck_is_uploaded_with_it(tmp_path, text):
    with carrier(tmp_path) as alpha:
        alpha.deliver(CALLS, "import")
        assert "cannot be closed" not in change_rates(alpha, text)
        assert f"upload the deck again from {DAY}" in read_notice(alpha)
        assert review(alpha)["obstacles"] == []
        (question,) = list_sources(alpha)["questions"]
        assert abs(Decimal(question["worth"]["amount"]) - PER_SECOND) <= Decimal("0.005")
        change_rates(alpha, text, "--increment", "60/60")
        assert (list_sources(alpha)["questions"], alpha.close_day("beta")) == ([], {"beta": AMOUNT})


def test_a_confirmation_applies_to_later_decks(tmp_path):
    with carrier(tmp_path) as alpha:
        alpha.deliver(CALLS, "import")
        body = {"first_day": str(DAY), "prices": upload(IN_CENTS), "is_confirmed": True}
        alpha.request("POST", "/v1/partners/beta/rates", body)
        alpha.wait_until_idle()
        (question,) = list_sources(alpha)["questions"]
        alpha.request("POST", f"/v1/sources/questions/{question['id']}/confirmation", {})
        assert "cannot be closed" not in change_rates(alpha, IN_CENTS)
        assert alpha.close_day("beta") == {"beta": 100 * AMOUNT}


def test_a_deck_that_prices_none_of_the_calls_stops_nothing(tmp_path):
    with carrier(tmp_path) as alpha:
        alpha.deliver(CALLS, "import")
        assert "cannot be closed" in change_rates(alpha, IN_CENTS, day=DAY + timedelta(1))
        assert "cannot be closed" in change_rates(alpha, "Prefix,Rate,Increment\n33,6,60/60\n", "--amend")
        assert (list_sources(alpha)["questions"], alpha.close_day("beta")) == ([], {"beta": AMOUNT})


def test_a_plain_deck_needs_its_increment_once(tmp_path):
    with carrier(tmp_path) as alpha:
        alpha.deliver(CALLS, "import")
        output = change_rates(alpha, PLAIN)
        assert "calls are rated per second" in output
        assert "read as EUR per minute" in output
        change_rates(alpha, PLAIN, "--increment", "60/60")
        assert "rates without an increment are billed 60/60" in change_rates(alpha, PLAIN)
        assert alpha.close_day("beta") == {"beta": AMOUNT}


def test_a_damaged_profile_does_not_end_a_question(tmp_path):
    with carrier(tmp_path) as alpha:
        alpha.deliver(CALLS, "import")
        change_rates(alpha, IN_CENTS)
        (alpha.carrier.profiles_path / "beta.toml").write_text("[decks")
        with pytest.raises(RefusedError, match="its profile is damaged"):
            alpha.close_day("beta")
        (question,) = list_sources(alpha)["questions"]
        assert "beta.toml" in question["text"]
        assert alpha.close_day("gamma") == {"gamma": amounts_of(CALLS)["gamma"]}


def test_a_deck_is_not_stored_unless_its_question_is(tmp_path, monkeypatch):
    def fail(*_, **__):
        raise StoreError("the disk has failed")

    with carrier(tmp_path) as alpha:
        alpha.deliver(CALLS, "import")
        monkeypatch.setattr(PartnerProfile, "save_deck", fail)
        body = {"first_day": str(DAY), "prices": upload(IN_CENTS), "is_confirmed": True}
        with pytest.raises(RefusedError):
            alpha.request("POST", "/v1/partners/beta/rates", body)
        alpha.wait_until_idle()
        assert alpha.close_day("beta") == {"beta": AMOUNT}
