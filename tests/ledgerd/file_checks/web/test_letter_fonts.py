"""A dispute letter does not depend on the installed fonts."""

from io import BytesIO

import pdfplumber

from ledgerd.file_checks.web.letter import Letter, render_letter


def test_character_without_a_font_is_written_as_its_code(monkeypatch):
    monkeypatch.setattr("ledgerd.base.runtime.fonts.font_folders", list)
    rows = [["Destination", "Reason", "A", "B", "C"], ["中", "rate", "2", "1", "1"], ["Total", "", "2", "1", "1"]]
    with pdfplumber.open(BytesIO(render_letter(Letter("alpha", "国", "today", "Dispute", [], rows, ["End"])))) as pdf:
        assert {"[U+4E2D]", "[U+56FD]", "Dispute"} <= set(pdf.pages[0].extract_text().split())
