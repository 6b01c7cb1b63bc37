"""The PDF of a balance, with names in any script that has a font."""

import re
from io import BytesIO
from pathlib import Path

import pdfplumber
import pytest
from msgspec.structs import replace

from ledger.errors import ConfigError
from ledgerd.base.runtime.fonts import BUNDLED, Font, find_fonts, warn_of_missing_font
from ledgerd.carrier.billing.formats.balance import balance_document, statement_entries
from ledgerd.carrier.billing.postings.entries import Cause
from ledgerd.carrier.billing.postings.lines import make_lines
from ledgerd.carrier.billing.postings.views import Line, Obstacle, Payment, Signature
from ledgerd.carrier.billing.statements.booked_amounts import BookedStatement
from ledgerd.carrier.billing.statements.closed_charges import Charge
from ledgerd.carrier.billing.statements.files.balance_pdf import PdfDetails, render_balance_pdf
from ledgerd.carrier.billing.statements.files.statement_rows import statement_signatures
from ledgerd.carrier.billing.statements.statement_bills import ENTRY
from ledgerd.carrier.billing.statements.tables.statement_totals import ChargeKey
from tests.ledgerd.carrier.billing.statements.kit import REVIEW, STATEMENT


def render(names, review=REVIEW, fonts=(), details=None):
    both = {"alfa": "alfa", "bravo": "bravo"} | names
    return render_balance_pdf(
        review, statement_signatures(review), both, chain_id=bytes(32), user_fonts=fonts, details=details
    )


def text_of(pdf: bytes) -> str:
    with pdfplumber.open(BytesIO(pdf)) as document:
        return "\n".join(page.extract_text() for page in document.pages)


def test_a_balance_is_between_charges_and_credits() -> None:
    balance = balance_document(STATEMENT)
    # 6.64 - 4.36 - 0.50, each rounded half up.
    assert (balance["pays"], balance["to"], balance["amount"]) == ("alfa", "bravo", "1.78")
    assert balance["charged"] == {"alfa": "4.36", "bravo": "6.64"}
    assert [(each["to"], each["amount"]) for each in balance["credited"]] == [("alfa", "0.50")]


def test_the_pdf_has_the_amount_its_lines_the_gaps_and_the_signatures() -> None:
    pdf = render({"bravo": "Bravo Télécom SARL\nIBAN FR00"})
    assert pdf == render({"bravo": "Bravo Télécom SARL\nIBAN FR00"})
    assert {
        *(
            "Agreed by both carriers",
            "alfa Bravo Télécom SARL",
            "IBAN FR00",
            "alfa pays Bravo Télécom SARL",
            "1.78 EUR",
        ),
        *("Total 1.78", "Calls without a price, counted as zero: 3 calls, 100.0 minutes"),
        *(
            "2027-01-01 00:00:00 billing Approved the statement: alfa pays Bravo Télécom SARL 1.78 EUR",
            f"Digest {'ab' * 32}",
        ),
    } <= set(text_of(pdf).splitlines())
    assert re.findall(r" (-?\d+\.\d\d)$", text_of(pdf), re.MULTILINE) == ["-4.36", "6.64", "-0.50", "1.78"]
    assert "0.10 EUR" in text_of(pdf)


def test_a_statement_with_a_fee_asks_for_one_amount() -> None:
    review = replace(REVIEW, is_own_records=True, made_by="alfa", partner="bravo", lines=[], gaps=[])
    review = replace(review, payments=[Payment("bravo", "alfa", "388.38", "EUR")])
    fee = Line(review.period, [ENTRY], "1", "Rental", "alfa", "EUR", 0, 0, "150.00")
    booked = BookedStatement(replace(review, lines=[fee], payments=[Payment("bravo", "alfa", "538.38", "EUR")]))
    text = " ".join(text_of(render({}, review, details=PdfDetails(booked, "", [], []))).split())
    assert re.findall(r"pays alfa [\d.]+ EUR", text) == ["pays alfa 538.38 EUR"]
    assert "388.38" not in text
    assert "Issued on 2027-01-01." in text
    assert text.index("Total 538.38") < text.index("That check covers the calls, but not fees and notes. Digest")


def test_a_line_lists_three_causes_with_a_comma() -> None:
    entry = replace(statement_entries(STATEMENT, None)[0], causes=Cause.LATE | Cause.CORRECTION | Cause.RATE)
    assert make_lines([entry], ["alfa", "bravo"])[0].text.startswith("Late calls, corrections and rate changes for ")


def test_draft_or_superseded_statement_is_marked_in_the_pdf() -> None:
    assert "Draft: not sent" in text_of(render({}, replace(REVIEW, state="draft")))
    assert "Do not pay: superseded" in text_of(
        render({}, replace(REVIEW, obstacles=[Obstacle("overlap", "superseded")]))
    )


def test_the_pdf_says_that_calls_may_be_missing_but_not_how_many() -> None:
    whole = replace(REVIEW, gaps=[])
    draft = replace(whole, state="draft", obstacles=[Obstacle("missing", "this statement may lack 77 calls")])
    agreed = replace(
        whole, signatures=[replace(whole.signatures[0], overrides=["accepted: calls that may be missing"])]
    )
    assert "No calls were excluded" in text_of(render({}, whole))
    for text in (text_of(render({}, review)) for review in (draft, agreed)):
        assert "Calls that had not reached the account may be missing" in text
        assert "No calls were excluded" not in text
        assert "77 calls" not in text


def test_products_have_a_column_only_if_any_has_a_name() -> None:
    keys = [("alfa", "", "France"), ("alfa", "Premium", "France"), ("bravo", "", "")]
    charges = [Charge(ChargeKey(member, "EUR", product, name, "0.5"), 1, 120, "1.00") for member, product, name in keys]
    lines = text_of(render({}, details=PdfDetails(BookedStatement(REVIEW), "", charges, []))).splitlines()
    assert [line for line in lines[lines.index("Calls charged by alfa") :] if line.endswith(("EUR", "1.00"))] == [
        "Product Destination Calls Minutes Billed minutes Rate per minute Amount, EUR",
        "Default France 1 2.0 2.00 0.5 1.00",
        "Premium France 1 2.0 2.00 0.5 1.00",
        "Destination Calls Minutes Billed minutes Rate per minute Amount, EUR",
        "Unknown destination 1 2.0 2.00 0.5 1.00",
        "Total 1 2.0 2.00 1.00",
    ]


def test_many_lines_continue_on_further_pages() -> None:
    text = text_of(render({}, replace(REVIEW, lines=REVIEW.lines[-1:] * 45)))
    assert (text.count("Dispute dcdcdcdc"), text.count("Digest")) == (45, 1)


def test_a_signer_without_a_font_does_not_prevent_the_pdf() -> None:
    review = replace(REVIEW, signatures=[Signature("bravo", "send", "\U0010fff0", None)])
    assert "U0010fff0" in text_of(render({}, review))


@pytest.fixture(name="cyrillic")
def _cyrillic(tmp_path: Path) -> Path:
    """Return a font with nothing but the letters of two names."""
    from fontTools.fontBuilder import FontBuilder
    from fontTools.pens.ttGlyphPen import TTGlyphPen

    letters = sorted(set("Связь国"))
    names = [".notdef", "space", *(f"u{ord(letter):04X}" for letter in letters)]
    pen = TTGlyphPen(None)
    pen.moveTo((0, 0))
    pen.lineTo((0, 500))
    pen.lineTo((500, 0))
    pen.closePath()
    font = FontBuilder(1000, isTTF=True)
    font.setupGlyphOrder(names)
    font.setupCharacterMap({32: "space", **{ord(letter): f"u{ord(letter):04X}" for letter in letters}})
    font.setupGlyf(dict.fromkeys(names, pen.glyph()))
    font.setupHorizontalMetrics(dict.fromkeys(names, (600, 0)))
    font.setupHorizontalHeader(ascent=800, descent=-200)
    font.setupNameTable({"familyName": "Test", "styleName": "Regular"})
    font.setupOS2()
    font.setupPost()
    folder = tmp_path / "fonts"
    folder.mkdir()
    font.save(folder / "test.ttf")
    (folder / "broken.ttf").write_bytes(b"no font")
    return folder


def test_european_names_need_no_installed_font(monkeypatch) -> None:
    monkeypatch.setattr("ledgerd.base.runtime.fonts.font_folders", list)
    names = {"alfa": "Telekom Łódź Sp. z o.o.\nŞişli Ελλάδα", "bravo": "Связь\nViệt Nam"}
    text = text_of(render(names))
    assert all(line in text for name in names.values() for line in name.splitlines())
    assert warn_of_missing_font("".join(names.values())) == []
    assert "cannot show “信電”" in warn_of_missing_font("Łódź 電信")[0]


def test_fonts_are_found_by_their_glyphs(cyrillic: Path) -> None:
    assert find_fonts("Bravo Télécom", folders=[cyrillic]) == []
    assert find_fonts("Связь", [cyrillic / "test.ttf"]) == [Font(cyrillic / "test.ttf", 0)]
    assert find_fonts("Связь 国", folders=[cyrillic]) == [BUNDLED, Font(cyrillic / "test.ttf", 0)]
    with pytest.raises(ConfigError, match="no installed font supports") as caught:
        find_fonts("Связь 電信", folders=[cyrillic])
    assert caught.value.actual == "信電"


def test_font_is_embedded_for_a_non_latin_name(cyrillic: Path) -> None:
    page = render({"alfa": "Связь"}, fonts=[cyrillic / "test.ttf"])
    assert b"/FontFile2" in page
    assert "bravo" in text_of(page)
