"""A company's name gives a short name, whichever Latin letters it has."""

import pytest

from ledgerd.carrier.backoffice.partners.service.partner_sheets.sheet_cells import short_name_of


@pytest.mark.parametrize(
    ("name", "short_name"),
    [("Müller Telekom", "muller-telekom"), ("Łódź Voice", "lodz-voice"), ("Sør & Ærø", "sor-aero")],
)
def test_letters_lose_their_accents_and_strokes(name, short_name):
    assert short_name_of({"partner": name}) == short_name
