"""Encrypted keys are standard PKCS #8, and damage never yields a different secret."""

import base64
import shutil
import subprocess

import pytest

from ledger.crypto import PrivateKey
from ledgerd.base.runtime.keys import envelope
from ledgerd.base.runtime.keys.envelope import Lock

KEY = PrivateKey.from_seed(b"envelope")
LOCK = Lock("pässphrase".encode(), bytes(range(16)))
needs_openssl = pytest.mark.skipif(shutil.which("openssl") is None, reason="Debian package missing: openssl")


def openssl(*words, data):
    return subprocess.run(["openssl", *words], input=data, capture_output=True, check=True).stdout


@needs_openssl
@pytest.mark.slow
def test_openssl_reads_a_key_and_sees_a_strong_derivation():
    encrypted = envelope.encrypt_keys(KEY.to_pem(), LOCK)
    assert openssl("pkey", "-passin", "pass:pässphrase", data=encrypted) == KEY.to_pem()
    structure = openssl("asn1parse", data=encrypted).decode()
    assert all(part in structure for part in ("PBES2", "PBKDF2", f":{600_000:06X}", "hmacWithSHA256", "aes-256-cbc"))


@needs_openssl
@pytest.mark.parametrize("command", ["pkey -aes256", "pkcs8 -topk8 -scrypt", "pkcs8 -topk8 -v2 aes128", "ec -aes256"])
def test_keys_that_openssl_has_encrypted_are_read(command):
    encrypted = openssl(*command.split(), "-passout", "pass:pässphrase", data=KEY.to_pem())
    assert envelope.is_encrypted(encrypted)
    assert envelope.decrypt(encrypted, LOCK.passphrase) == KEY.to_pem()
    assert envelope.decrypt(encrypted, b"other") is None


@pytest.mark.usefixtures("phrases")
def test_comments_and_certificates_stay_readable():
    plain = b"# comment\n" + KEY.to_pem() + b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    encrypted = envelope.encrypt_keys(plain, LOCK)
    assert encrypted.startswith(b"# comment\n")
    assert encrypted.endswith(b"AAAA\n-----END CERTIFICATE-----\n")
    assert envelope.decrypt(encrypted.replace(b"\n", b"\r\n"), LOCK.passphrase).replace(b"\r", b"") == plain


@pytest.mark.usefixtures("phrases")
@pytest.mark.parametrize("size", [0, 1, 65, 95, 96, 300, 70_000])
def test_secret_of_any_size_is_restored(size):
    assert envelope.decrypt(envelope.encrypt_secret(b"\n" * size, LOCK), LOCK.passphrase) == b"\n" * size


@pytest.mark.usefixtures("phrases")
def test_flipped_bit_in_the_ciphertext_is_detected():
    first, *body, last = envelope.encrypt_secret(b"a" * 64, LOCK).splitlines()
    der = base64.b64decode(b"".join(body))
    for position in range(len(der) - 130, len(der)):
        damaged = der[:position] + bytes([der[position] ^ 1]) + der[position + 1 :]
        result = envelope.decrypt(b"\n".join([first, base64.b64encode(damaged), last]), LOCK.passphrase)
        # The length before the ciphertext is not needed.
        assert result is None or (position == len(der) - 113 and result == b"a" * 64)
