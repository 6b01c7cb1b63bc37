"""The carrier's SIP proxy for telephones in browsers, as the operator describes it."""

from pathlib import Path

import pytest
from msgspec import to_builtins

from ledger.errors import ConfigError
from ledgerd.node.api.phone_proxy import read_phone_proxy

URL, ADDRESS = "wss://sip.alpha.example:8443/phone", "sip.alpha.example:5060"


def test_phone_credentials_match_the_hmac_that_kamailio_expects(tmp_path: Path) -> None:
    """The password is from OpenSSL: dgst -sha1 -hmac SECRET -binary | base64."""
    secret = tmp_path / "phone.secret"
    secret.write_text("0123456789abcdef0123456789abcdef\n")
    proxy = read_phone_proxy(URL, ADDRESS, secret)
    assert proxy is not None
    assert proxy.origin == "wss://sip.alpha.example:8443"
    assert to_builtins(proxy.credentials("442071838750", 1766552400999)) == {
        "username": "1766552400:+442071838750",
        "password": "oyOZMTslFfdQz21XjoI/phBZtxs=",
        "until_ms": 1766552400999,
    }
    assert read_phone_proxy("", "", None) is None


@pytest.mark.parametrize(
    ("url", "address", "text", "where"),
    [
        ("", ADDRESS, "0" * 64, "phone_url"),
        (URL, "", "0" * 64, "phone_url"),
        ("https://sip.alpha.example", ADDRESS, "0" * 64, "phone_url"),
        ("ws://sip.alpha.example:8080", ADDRESS, "0" * 64, "phone_url"),
        ("wss://sip.alpha.example; script-src *", ADDRESS, "0" * 64, "phone_url"),
        (URL, "sip:sip.alpha.example", "0" * 64, "phone_address"),
        (URL, ADDRESS, "short", "phone.secret"),
        (URL, ADDRESS, "a secret with spaces in it", "phone.secret"),
    ],
)
def test_unusable_settings_are_refused(tmp_path: Path, url: str, address: str, text: str, where: str) -> None:
    secret = tmp_path / "phone.secret"
    secret.write_text(text)
    with pytest.raises(ConfigError) as refused:
        read_phone_proxy(url, address, secret)
    assert refused.value.where.endswith(where)
