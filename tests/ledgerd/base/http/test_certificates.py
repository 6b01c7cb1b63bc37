"""What is wrong with a certificate is said of the file that is at fault, and whose certificate it is."""

import ssl
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization

from ledger.errors import ConfigError
from ledgerd.base.http.certificates import has_expired, read_certificate
from ledgerd.client.connection_errors import describe_certificate
from tests.kits.tls_kit import Pair, write_certificate


@pytest.fixture
def pair(tmp_path: Path) -> Pair:
    return write_certificate(tmp_path, "ledger.alpha.example", hosts=["ledger.alpha.example", "::1"])


def test_certificate_is_described_by_subject_and_issuer(tmp_path: Path, pair: Pair) -> None:
    found = read_certificate(pair.certificate, pair.key)
    found.load_into(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
    begin, end = found.first.not_valid_before_utc, found.first.not_valid_after_utc
    assert describe_certificate(found.first) == (
        "CN=ledger.alpha.example for ledger.alpha.example, ::1, signed by itself, "
        f"valid {begin:%Y-%m-%d} to {end:%Y-%m-%d}"
    )
    signed = write_certificate(tmp_path, "b", signer=pair, days=(-9, -1), file="b")
    other = read_certificate(signed.certificate, signed.key).first
    assert describe_certificate(other).startswith("CN=b, signed by CN=ledger.alpha.example, valid ")
    assert (has_expired(found.first), has_expired(other)) == (False, True)


def test_certificate_and_key_errors_name_the_file(tmp_path: Path, pair: Pair) -> None:
    other = write_certificate(tmp_path, "other", file="other")
    text = tmp_path / "text"
    text.write_text("no PEM")
    locked = tmp_path / "locked.key"
    key = serialization.load_pem_private_key(pair.key.read_bytes(), None)
    locked.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"secret"),
        )
    )
    missing = tmp_path / "missing"
    for certificate, key_file, where, what in (
        (missing, pair.key, missing, "cannot read the certificate: No such file or directory"),
        (text, pair.key, text, "invalid certificate"),
        (pair.certificate, missing, missing, "cannot read the certificate's key: No such file or directory"),
        (pair.certificate, text, text, "invalid private key"),
        (pair.certificate, locked, locked, "a passphrase is required"),
        (pair.certificate, other.key, other.key, "the key does not match the certificate"),
    ):
        with pytest.raises(ConfigError) as caught:
            read_certificate(certificate, key_file)
        assert (caught.value.where, caught.value.what) == (str(where), what)
    assert "CN=ledger.alpha.example" in caught.value.expected
