"""Time stamps of an authority that sends its chain of certificates."""

import ssl
from itertools import permutations

import pytest
from cryptography.x509 import load_pem_x509_certificates

from ledger.errors import InvalidProof
from ledgerd.audit.statements.timestamps import verify_timestamp
from ledgerd.billing.service.timestamping import TimestampAuthority
from tests.integration.statements.authority import running_authority

MESSAGE = b"a statement"


@pytest.fixture(scope="module")
def stamped(tmp_path_factory):
    folder = tmp_path_factory.mktemp("authority")
    with running_authority(folder) as authority:
        response = TimestampAuthority(authority.url, "timestamp_url").stamp(MESSAGE)
    return response, {name: (folder / f"{name}.pem").read_text() for name in ("tsa", "root", "other")}


def verify(response, root, message=MESSAGE):
    return verify_timestamp(response, message, load_pem_x509_certificates(root.encode()), "statement.tsr")


def test_certificates_may_be_in_any_order(stamped):
    response, pems = stamped
    sent = sorted(map(ssl.PEM_cert_to_DER_cert, pems.values()), key=response.index)
    assert sent != sorted(sent)
    assert b"".join(sent) in response
    for order in permutations(sent):
        reordered = response.replace(b"".join(sent), b"".join(order))
        assert verify(reordered, pems["root"]) == verify(response, pems["root"]) > 0
        with pytest.raises(InvalidProof):
            verify(reordered, pems["root"], b"another statement")
        # A certificate is not trusted because the response contains it.
        with pytest.raises(InvalidProof):
            verify(reordered, pems["other"])


def test_a_damaged_response_is_refused(stamped):
    response, pems = stamped
    truncated = (response[:size] for size in range(len(response)))
    for damaged in (*truncated, response + b"\0", response[:-1] + bytes([response[-1] ^ 1])):
        with pytest.raises(InvalidProof):
            verify(damaged, pems["root"])
