"""Time stamps of an authority that sends its chain of certificates."""

import ssl
from itertools import permutations

import pytest
from cryptography.hazmat.primitives.asymmetric.ec import ECDSA
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509 import load_pem_x509_certificates

from ledger.errors import InvalidProof
from ledgerd.audit.statements.timestamp_responses import _SIGNED_DATA_PATH, _descend
from ledgerd.audit.statements.timestamps import verify_timestamp
from ledgerd.carrier.billing.statements.files.timestamping import TimestampAuthority
from tests.integration.carrier.billing.statements.authority import openssl, running_authority

MESSAGE = b"a statement"


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("authority")


@pytest.fixture(scope="module")
def stamped(folder):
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


def test_signed_attributes_may_be_in_any_order_that_the_authority_has_signed(stamped, folder):
    response, pems = stamped
    signer = (*_SIGNED_DATA_PATH, -1, 0)
    *_, signed, _, signature = _descend(response, signer)
    attributes = [response[each.start : each.end] for each in _descend(response, (*signer, -3))]
    reordered = response.replace(b"".join(attributes), b"".join(reversed(attributes)))
    with pytest.raises(InvalidProof):
        verify(reordered, pems["root"])
    key, as_set = (
        load_pem_private_key((folder / "tsa.key").read_bytes(), None),
        b"1" + reordered[signed.start + 1 : signed.end],
    )
    signatures = iter(lambda: key.sign(as_set, ECDSA(SHA256())), None)
    fitting = next(each for each in signatures if len(each) == signature.end - signature.content)
    assert verify(reordered[: signature.content] + fitting, pems["root"]) == verify(response, pems["root"])


def test_a_response_without_a_certificate_is_refused_with_the_reason(stamped, folder):
    (folder / "message").write_bytes(MESSAGE)
    openssl(folder, "ts -query -data message -sha256 -out query")
    with pytest.raises(InvalidProof, match="does not include the certificate"):
        verify(openssl(folder, "ts -reply -config tsa.cnf -queryfile query"), stamped[1]["root"])


def test_a_damaged_response_is_refused(stamped):
    response, pems = stamped
    truncated = (response[:size] for size in range(len(response)))
    for damaged in (*truncated, response + b"\0", response[:-1] + bytes([response[-1] ^ 1])):
        with pytest.raises(InvalidProof):
            verify(damaged, pems["root"])
