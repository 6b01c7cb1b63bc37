"""TOML as editors save it."""

import pytest

from ledger.errors import ConfigError
from ledgerd.base.runtime.toml_tables import parse_toml, toml_text

TEXT = '# für Wien\ndelimiter = ";"\n\n[call]\ncaller = "Anrufer Nº"\n'
TABLE = {"delimiter": ";", "call": {"caller": "Anrufer Nº"}}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_toml_is_read_in_utf_8_and_utf_16_with_any_line_ending(encoding, line_end):
    data = TEXT.replace("\n", line_end).encode(encoding)
    data = b"\xfe\xff" + data if encoding == "utf-16-be" else data
    assert parse_toml(toml_text(data, "pbx.toml"), "pbx.toml") == TABLE


def test_windows_encoded_characters_are_reported_by_line():
    with pytest.raises(ConfigError, match="Save the file as UTF-8") as caught:
        toml_text(b"a = 1\r\nb = '\xfc'\r\n", "pbx.toml")
    assert caught.value.where == "pbx.toml: line 2"


@pytest.mark.parametrize(("line", "hint"), [("b = \u201cc\u201d", "quotes"), ("b =\u00a01", "space"), ("b = x", "")])
def test_syntax_error_hints_at_typographic_quotes_and_spaces(line, hint):
    """As it is copied from a letter or a page."""
    with pytest.raises(ConfigError, match="line 2") as caught:
        parse_toml(f"a = 1\n{line}\n", "pbx.toml")
    assert (hint in caught.value.hint, bool(hint)) == (True, bool(caught.value.hint))


@pytest.mark.parametrize("text", ["a = " + "[" * 100_000, "a = " + "{b=" * 100_000])
def test_excessive_nesting_is_refused(text):
    with pytest.raises(ConfigError, match="nested too deep"):
        parse_toml(text, "pbx.toml")
