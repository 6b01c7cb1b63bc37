"""The letter prints the user's text as it is."""

from io import BytesIO

import pdfplumber

from ledgerd.file_checks.web.letter import Letter, render_letter


def test_the_placeholder_for_the_page_count_is_ordinary_text():
    letter = Letter("Alpha {nb} Ltd", "Beta", "2027-01-05", "Invoice {nb}", ["Hello"], [["a"] * 5] * 3, ["Regards"])
    with pdfplumber.open(BytesIO(render_letter(letter))) as pdf:
        text = pdf.pages[0].extract_text()
    assert "Alpha {nb} Ltd" in text
    assert "Invoice {nb}" in text
