"""A deck with only prefixes and rates is stored with what was assumed, and its periods close."""

from datetime import timedelta
from decimal import Decimal

from ledgerd.carrier.backoffice.partners.partner_profiles import PartnerProfile
from tests.integration.legs.kit import DAY, Carrier, make_calls, upload
from tests.integration.service.virtual_kit import virtual_carrier

PLAIN = "prefix,rate\n44,0.06\n447,0.18\n"
CALLS = make_calls(20)
PER_SECOND = sum(Decimal("0.003" if "+447" in call.called else "0.001") * call.talk_s for call in CALLS)


def test_commands_and_routes_store_a_plain_deck_and_its_period_closes(tmp_path):
    path = tmp_path / "deck.csv"
    path.write_text(PLAIN)
    with virtual_carrier(tmp_path, kind=Carrier) as alpha:
        alpha.add_partners()
        outputs = [
            alpha.command("partner", "add", "oak", "--trunk", "203.0.113.7", "--prices", path, "--currency", "EUR"),
            alpha.command("rates", "change", "beta", "--from", DAY, "--prices", path),
        ]
        for output in (" ".join(output.split()) for output in outputs):
            assert "specifies no billing increments, so calls are rated per second" in output
            assert "cannot be closed" not in output
        alpha.request("POST", "/v1/partners/gamma/rates", {"first_day": str(DAY), "their_prices": upload(PLAIN)})
        for partner in ("oak", "beta", "gamma"):
            (deck,) = (deck for deck in PartnerProfile(alpha.carrier, partner).read().decks.values() if deck.questions)
            assert [(question.subject, question.stops_closing) for question in deck.questions] == [("increment", False)]

        alpha.wait_until_idle()
        alpha.deliver(CALLS, "live")
        assert abs(alpha.close_day("beta")["beta"] - PER_SECOND) <= Decimal("0.005")


def test_unused_column_of_dates_is_a_warning_that_needs_no_confirmation(tmp_path):
    text = "prefix,rate,increment,Valid from,Review\n44,0.06,1/1,2020-01-15,2020-03-02\n447,0.18,1/1,2020-01-15,\n"
    warning = "the dates in column Review, such as 2020-03-02, are not used"
    (path := tmp_path / "deck.csv").write_text(text)
    with virtual_carrier(tmp_path, kind=Carrier) as alpha:
        alpha.add_partners()
        output = " ".join(alpha.command("rates", "change", "beta", "--from", DAY, "--prices", path).split())
        assert f"Warning: {warning}" in output
        assert "This is upload 2" in output
        asked = {"file": upload(text), "direction": "outgoing", "first_day": str(DAY)}
        assert alpha.request("POST", "/v1/partners/gamma/rates/preview", asked)["preview"]["warnings"] == [warning]
        alpha.request("POST", "/v1/partners/gamma/rates", {"first_day": str(DAY), "their_prices": upload(text)})


def test_preview_of_a_first_deck_says_when_its_rates_begin(tmp_path):
    def preview(effective, product):
        text = f"prefix,rate,increment,Effective\n44,0.06,1/1,{effective}\n"
        asked = {"file": upload(text), "direction": "outgoing", "first_day": str(DAY), "product": product}
        return alpha.request("POST", "/v1/partners/gamma/rates/preview", asked)["preview"]

    later = DAY + timedelta(40)
    with virtual_carrier(tmp_path, kind=Carrier) as alpha:
        alpha.add_partners()
        for effective, expected in ((later, later), ("2020-01-15", DAY)):
            first = preview(effective, "gold")
            assert first["first_rate"] == first["changes"]["listed"][0]["start"] == str(expected)
        assert preview(later, "")["first_rate"] == ""
