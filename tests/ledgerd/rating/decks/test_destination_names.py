"""Names of destinations as carriers write them, on invoices and in price lists."""

import pytest

from ledgerd.rating.decks.destination_names import match_destination_names


@pytest.mark.parametrize(
    ("invoiced", "listed"),
    [
        ("United Kingdom - Mobile", "UK Mobile"),
        ("Vereinigtes Königreich Mobilfunk", "United Kingdom Cellular"),
        ("Germany - Proper", "Germany"),
        ("Ivory Coast (Mob.)", "Côte d'Ivoire Mobile"),
        ("GERMANY MOBILE O2 Off-Peak", "Germany Mobile O2"),
        ("India - Mobile Airtel", "India"),
        ("Albania Mobile", "+355"),
        ("Virgin Islands (US)", "US Virgin Islands"),
        pytest.param("Germany: " + "terms and conditions " * 1_000, "Germany", id="a long description"),
    ],
)
def test_different_names_of_the_same_destination_match(invoiced: str, listed: str) -> None:
    assert match_destination_names([invoiced], [listed]) == {invoiced: {listed}}


@pytest.mark.parametrize(
    ("invoiced", "listed"),
    [
        ("Papua New Guinea", "Guinea"),
        ("Guinea-Bissau Mobile", "Guinea Mobile"),
        ("Congo, Democratic Republic", "Congo"),
        ("American Samoa", "Samoa"),
        ("Germany", "Germany Mobile"),
        ("Freephone", "Germany Freephone"),
    ],
)
def test_similar_names_of_different_destinations_do_not_match(invoiced: str, listed: str) -> None:
    assert match_destination_names([invoiced], [listed]) == {invoiced: set()}


def test_a_destination_belongs_to_the_line_that_names_it_most_closely() -> None:
    listed = ["UK", "UK Mobile", "UK Mobile O2", "UK Mobile EE", "UK Freephone"]
    assert match_destination_names(["UK", "UK - Mobile", "UK - Mobile EE"], listed) == {
        "UK": {"UK", "UK Freephone"},
        "UK - Mobile": {"UK Mobile", "UK Mobile O2"},
        "UK - Mobile EE": {"UK Mobile EE"},
    }
