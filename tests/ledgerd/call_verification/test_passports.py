"""PASSporTs interoperate with other programs and match the standards' examples."""

import time
from base64 import urlsafe_b64decode, urlsafe_b64encode

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from ledgerd.call_verification.passports import (
    FORWARDS_MAX,
    FRESH_S,
    HEADER_CHARACTERS_MAX,
    IdentitySigner,
    Passport,
    find_forwarded_call,
    find_proof,
    parse_passports,
)
from tests.ledgerd.call_verification.kit import CALLEE, CALLER, CLAIMS, HEAD, IDENTITY, NOW_S, URL, encoded

# RFC 8946, 3 and 5, with the keys of its appendix A.
DIV_TOKEN = (
    "eyJhbGciOiJFUzI1NiIsInBwdCI6ImRpdiIsInR5cCI6InBhc3Nwb3J0IiwieDV1Ijoi"
    "aHR0cHM6Ly93d3cuZXhhbXBsZS5jb20vY2VydC5jZXIifQ.eyJkZXN0Ijp7InRuI"
    "jpbIjEyMTU1NTUxMjE0Il19LCJkaXYiOnsidG4iOiIxMjE1NTU1NTEyMTMifSwiaWF"
    "0IjoxNDQzMjA4MzQ1LCJvcmlnIjp7InRuIjoiMTIxNTU1NTEyMTIifX0.xBHWipDEE"
    "J8a6TsdX6xUXAnblsFiGUiAxwLiv0HLC9IICj6eG9jQd6WzeSSjHRBwxmChHhVIiMT"
    "SqIlk3yCNkg"
)
DIV_KEY = """-----BEGIN PUBLIC KEY-----
MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEmzGM1VsO+3IqbMF54rQMaYKQftO4
hUYm9wv5wutLgEd9FsiTy3+4+Wa2O7pffOXPC0QzO+yD8hGEXGP/2mZo6w==
-----END PUBLIC KEY-----
"""


def new_signer(url: str = URL) -> IdentitySigner:
    return IdentitySigner(ec.generate_private_key(ec.SECP256R1()), url, "123e4567-e89b-12d3-a456-426655440000")


def proves(header: str, caller: str = CALLER, callee: str = CALLEE, now_s: float = NOW_S) -> int:
    """Return how many signatures prove a call."""
    return len(find_proof(parse_passports(header), caller, callee, now_s))


def test_a_signature_is_for_one_call_and_a_minute():
    header = f"x.y.z;info=<https://other.example>, {IDENTITY}"
    (passport,) = parse_passports(header)
    assert passport.certificate_url == URL
    assert proves(header, now_s=NOW_S + FRESH_S) == 1
    assert proves(header, now_s=NOW_S + FRESH_S + 1) == 0
    assert proves(header, now_s=NOW_S - FRESH_S - 1) == 0
    assert proves(header, caller=CALLEE) == 0
    assert proves(header, callee=CALLER) == 0
    assert proves(header, caller="") == 0


@pytest.mark.parametrize(
    ("head", "claims"),
    [
        ({"alg": "none"}, {}),
        ({"ppt": "div"}, {}),
        ({"ppt": "rph"}, {}),
        ({"x5u": 1}, {}),
        ({}, {"attest": "B"}),
        ({}, {"div": {"tn": CALLEE}}),
        ({}, {"iat": "now"}),
        ({}, {"orig": {"uri": "sip:a@b"}}),
    ],
)
def test_passport_without_a_number_is_skipped(head, claims):
    signature = urlsafe_b64encode(bytes(64)).decode().rstrip("=")
    assert proves(f"{encoded(HEAD)}.{encoded(CLAIMS)}.{signature};info=<x>") == 1
    assert proves(f"{encoded(HEAD | head)}.{encoded(CLAIMS | claims)}.{signature};info=<x>") == 0


@pytest.mark.parametrize("header", ["", "a.b.c", "a.b.c;x", "ä.b.c;", f"{IDENTITY[:300]};x", "." * 9_000, "a" * 9_000])
def test_garbage_is_not_a_valid_signature(header):
    assert parse_passports(header) == []


def test_signed_passport_follows_rfc_8588():
    """RFC 8588, 6, with the errata 6656; nobody can predict the signature."""
    signer = new_signer("https://cert.example.org/passport.cer")
    token, _, parameters = signer.sign("12155550121", "12155550131", is_own=True, now_s=1443208345).partition(";")
    head, claims = (urlsafe_b64decode(part + "==").decode() for part in token.split(".")[:2])
    assert head == ('{"alg":"ES256","ppt":"shaken","typ":"passport","x5u":"https://cert.example.org/passport.cer"}')
    assert claims == (
        '{"attest":"A","dest":{"tn":["12155550131"]},"iat":1443208345,"orig":{"tn":"12155550121"},'
        '"origid":"123e4567-e89b-12d3-a456-426655440000"}'
    )
    assert parameters == "info=<https://cert.example.org/passport.cer>;alg=ES256;ppt=shaken"


def test_rfc_8946_div_example_is_parsed_and_reproduced():
    """RFC 8946, 3. Its ``div`` has a digit more than the number that was called, so that there is no chain."""
    (passport,) = parse_passports(DIV_TOKEN)
    assert passport[:5] == ("12155551212", ["12155551214"], "121555551213", False, 1443208345)
    key = load_pem_public_key(DIV_KEY.encode())
    assert isinstance(key, ec.EllipticCurvePublicKey)
    halves = (int.from_bytes(passport.signature[at : at + 32]) for at in (0, 32))
    key.verify(encode_dss_signature(*halves), passport.signed_bytes, ec.ECDSA(hashes.SHA256()))
    before = Passport("12155551212", ["121555551213"], "", True, 1443208345, "", "")
    made = new_signer("https://www.example.com/cert.cer").sign_forwarded(before, "121555551213", "12155551214")
    assert made.startswith(f"{passport.signed_bytes.decode()}.")
    assert made.endswith(";info=<https://www.example.com/cert.cer>;alg=ES256;ppt=div")


THIRD, FOURTH = "33142685300", "390667891"


@pytest.mark.parametrize("is_nested", [False, True])
def test_a_forwarded_call_is_followed_back_to_its_caller(is_nested):
    """A call that was forwarded twice has a signature by the carrier of each number that forwarded it."""
    signer, header = new_signer(), new_signer().sign(CALLER, CALLEE, is_own=True, now_s=NOW_S)
    for own, callee in ((CALLEE, THIRD), (THIRD, FOURTH)):
        found = find_forwarded_call(parse_passports(header), CALLER, callee, own.__eq__)
        assert found is not None
        assert found[1] == own
        added = signer.sign_forwarded(*found, callee, is_nested=is_nested)
        header = added if is_nested else f"{added}, {header}"
    assert proves(header, callee=FOURTH) == 3
    assert proves(header, callee=THIRD) == 2
    assert proves(header, callee="1") == 0
    assert proves(header, caller="1", callee=FOURTH) == 0
    if not is_nested:
        for gone in (1, 2):
            left = [one for place, one in enumerate(header.split(", ")) if place != gone]
            assert proves(", ".join(left), callee=FOURTH) == 0
    # Neither did the call come to somebody else, nor is it forwarded if it goes on to the same number.
    for callee, own in (("1", "1"), (FOURTH, FOURTH)):
        assert find_forwarded_call(parse_passports(header), CALLER, callee, own.__eq__) is None


def test_circular_or_too_long_forwarding_chain_proves_nothing():
    def forwarded(left: str, callee: str) -> Passport:
        return Passport(CALLER, [callee], left, False, NOW_S, URL, "")

    assert find_proof([forwarded("1", "2"), forwarded("2", "1")], CALLER, "1", NOW_S) == []
    steps = [forwarded(str(number), str(number + 1)) for number in range(FORWARDS_MAX + 1)]
    caller = Passport(CALLER, ["0"], "", True, NOW_S, URL, "")
    assert len(find_proof([*steps, caller], CALLER, str(FORWARDS_MAX), NOW_S)) == FORWARDS_MAX + 1
    assert find_proof([*steps, caller], CALLER, str(FORWARDS_MAX + 1), NOW_S) == []


def test_long_header_is_processed_quickly():
    """Anybody can send one, and a node has milliseconds for a call."""
    token = new_signer().sign(CALLER, CALLEE, is_own=True, now_s=NOW_S).partition(";")[0]
    began_s = time.process_time()
    for text in ("a" * HEADER_CHARACTERS_MAX, "a.b.c," * 2_000, f"{token}," * 20):
        assert proves(text, callee=THIRD) == 0
    assert time.process_time() - began_s < 0.1
