"""Invitation codes as they arrive by e-mail or are typed."""

import textwrap

import pytest

from ledger.errors import ConfigError
from ledgerd.carrier.installation.endpoint import parse_endpoint
from ledgerd.carrier.installation.invitations.code import PREFIX, Code, parse_code

CODE = Code("wss://ledger.alpha.example:9090", bytes(range(16)), bytes(range(100, 116)))
TEXT = CODE.to_text()
LINES = textwrap.wrap(TEXT, 30)


@pytest.mark.parametrize(
    "text",
    [
        TEXT.upper(),
        f'  "{TEXT.capitalize()}".\n',
        "\r\n".join(LINES),
        "> " + "\n> ".join(LINES),
        "=\r\n".join(LINES),
        "\u200b\u00ad\u00a0\u2013".join(LINES),
        TEXT.replace("0", "O").replace("1", "l"),
        "".join(chr(ord(letter) + 0xFEE0) for letter in TEXT),
    ],
    ids=["capitals", "sentence", "wrapped", "quoted", "soft-breaks", "invisible", "look-alikes", "full-width"],
)
def test_code_is_parsed_despite_email_formatting(text):
    assert parse_code(text) == CODE


def test_every_single_typing_error_is_detected():
    for at in range(len(PREFIX), len(TEXT)):
        head, tail = TEXT[:at], TEXT[at + 1 :]
        wrong = {head + letter + tail for letter in "0123456789abcdefghjkmnpqrstuvwxyz"}
        wrong |= {head, head + tail, head + TEXT[at] * 2 + tail, head + tail[:1] + TEXT[at] + tail[1:]}
        for text in wrong - {TEXT}:
            with pytest.raises(ConfigError, match="incomplete or mistyped"):
                parse_code(text)


@pytest.mark.parametrize("text", ["", "beta", "lt_abc", TEXT[1:]], ids=["empty", "name", "token", "headless"])
def test_other_text_is_not_a_code(text):
    with pytest.raises(ConfigError, match="invalid invitation code"):
        parse_code(text)


@pytest.mark.parametrize(
    ("text", "endpoint"),
    [
        ("Ledger.Alpha.example", "wss://ledger.alpha.example:9090"),
        ("wss://192.0.2.1:443/", "wss://192.0.2.1:443"),
        ("[2001:db8::1]", "wss://[2001:db8::1]:9090"),
    ],
)
def test_endpoints_are_normalised_and_round_trip_through_a_code(text, endpoint):
    assert parse_endpoint(text, where="") == endpoint
    assert parse_code(Code(endpoint, CODE.pin, CODE.secret).to_text()).endpoint == endpoint


@pytest.mark.parametrize("text", ["", "0.0.0.0:9090", "a:0", "a:70000", "ws://a:1", "https://a", "a b", "::1", "[:.]"])
def test_an_endpoint_that_cannot_be_dialled_is_refused(text):
    with pytest.raises(ConfigError, match="invalid endpoint"):
        parse_endpoint(text, where="")
