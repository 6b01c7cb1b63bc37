"""STIR certificates and revocation lists, cross-checked with OpenSSL."""

import json
import random
import shutil
import subprocess
import time
from contextlib import nullcontext
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from ledgerd.call_verification.passports import IdentitySigner, parse_passports
from ledgerd.call_verification.stir_certificates import (
    TrustedAuthorities,
    UntrustedCertificate,
    carrier_code,
    find_signer_problem,
    is_signed_with,
    revocation_list_urls,
    revoked_certificates,
    signer_certificate_url,
)
from ledgerd.call_verification.x509_documents import FAULTS, load_certificate, load_certificates, split_certificates
from tests.kits.stir_kit import SHAKEN_POLICY, Holder, list_at, make_root, with_null_parameter

MADE = json.loads((Path(__file__).parents[1] / "fixtures" / "stir_identity.json").read_text())
ROOT, SIGNER, OTHER_ROOT = (
    x509.load_pem_x509_certificate(MADE[name].encode()) for name in ("root", "signer", "other_root")
)
URL = "https://crl.example/list"


def test_signature_needs_the_right_key_and_a_valid_trusted_certificate():
    (passport,) = parse_passports(MADE["identity"])
    now_s = MADE["now_s"]
    assert is_signed_with(passport, SIGNER)
    assert not is_signed_with(passport._replace(token=passport.token.replace(".", "A.", 1)), SIGNER)
    # For something else than a carrier's calls.
    assert not is_signed_with(passport, ROOT)
    trusted = TrustedAuthorities([ROOT])
    assert trusted.find_certificate_path([SIGNER], now_s) == [SIGNER, ROOT]
    with pytest.raises(UntrustedCertificate, match="expired on"):
        trusted.find_certificate_path([SIGNER], now_s + 40 * 86_400)
    with pytest.raises(UntrustedCertificate, match="not valid before"):
        trusted.find_certificate_path([SIGNER], now_s - 40 * 86_400)
    with pytest.raises(UntrustedCertificate, match="not issued by an authority"):
        TrustedAuthorities([OTHER_ROOT]).find_certificate_path([SIGNER], now_s)


def random_chain(rng: random.Random) -> tuple[bytes, list[bytes]]:
    """Return a root and a carrier's chain in PEM, with the oddities of real authorities and sometimes a defect."""

    def extensions(*defects):
        return [*rng.choice([[], [SHAKEN_POLICY]]), *([rng.choice(defects)] if rng.random() < 0.2 else [])]

    unknown = x509.UnrecognizedExtension(x509.ObjectIdentifier("1.3.6.1.4.1.32473.1"), b"\x05\x00")
    limits = [x509.BasicConstraints(True, 0), x509.BasicConstraints(True, 1)]
    holders = [make_root(critical=extensions(*limits))]
    for level in range(rng.randrange(3)):
        uses = ["key_cert_sign" if rng.random() < 0.9 else "crl_sign"]
        critical = extensions(*limits, x509.BasicConstraints(False, None), unknown)
        holders.append(holders[-1].issue(f"CA {level}", uses=uses, critical=critical))
    holders.append(holders[-1].issue("carrier", code="1234", critical=extensions(unknown)))
    pems = []
    for issuer, holder in zip([holders[0], *holders], holders, strict=False):
        signer = make_root() if pems and rng.random() < 0.05 else issuer
        is_plain = signer is issuer and rng.random() < 0.6
        certificate = holder.certificate
        pems.append(certificate.public_bytes(Encoding.PEM) if is_plain else with_null_parameter(certificate, signer))
    return pems[0], pems[:0:-1]


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("openssl") is None, reason="needs openssl")
def test_path_validation_agrees_with_openssl(tmp_path):
    rng, verdicts = random.Random(1), []
    for number in range(80):
        root, chain = random_chain(rng)
        (tmp_path / "root.pem").write_bytes(root)
        (tmp_path / "chain.pem").write_bytes(b"".join(chain))
        command = ["openssl", "verify", "-no-CApath", "-CAfile", "root.pem", "-untrusted", "chain.pem", "chain.pem"]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        trusted, problem = TrustedAuthorities(load_certificates(root)), ""
        try:
            trusted.find_certificate_path(load_certificates(b"".join(chain)), time.time())
        except UntrustedCertificate as error:
            problem = str(error)
        assert bool(problem) == bool(done.returncode), (number, problem, done.stderr)
        verdicts.append(problem)
    assert verdicts.count("") >= 30
    for reason in ("critical extension", "not a certificate authority", "this many intermediate", "not issued by"):
        assert any(reason in verdict for verdict in verdicts), reason


def test_authority_that_may_only_sign_lists_issues_no_certificates():
    root = make_root()
    lister = root.issue("STI-PA CRL", uses=["crl_sign"], critical=[x509.BasicConstraints(True, 0)])
    with pytest.raises(UntrustedCertificate, match="is not allowed to sign certificates"):
        TrustedAuthorities([root.certificate]).find_certificate_path(lister.issue("carrier").chain, time.time())


def test_signer_is_limited_by_its_key_usage_and_its_authority():
    root = make_root()
    delegated = root.issue("carrier's CA", code="1234", uses=["key_cert_sign"])
    for holder, problem in (
        (delegated.issue("same carrier", code="1234"), ""),
        (
            delegated.issue("other carrier", code="5678"),
            "the issuing authority is limited to the service provider code 1234",
        ),
        (delegated, "the certificate's key usage does not include digital signatures"),
        (root.issue("no carrier"), "the certificate has no valid service provider code (TNAuthorizationList)"),
    ):
        path = TrustedAuthorities([root.certificate]).find_certificate_path(holder.chain, time.time())
        assert find_signer_problem(path) == problem


def test_damaged_certificate_is_never_trusted():
    root = make_root()
    trusted, carrier = TrustedAuthorities([root.certificate]), root.issue("carrier", code="1234").certificate
    (der,) = split_certificates(with_null_parameter(carrier, root))
    assert trusted.find_certificate_path([load_certificate(der)], time.time())
    for at in range(len(der)):
        # The second value turns a string into a bit string.
        for damaged in (der[:at], *(der[:at] + bytes([der[at] ^ bits]) + der[at + 1 :] for bits in (0x10, 0x0F))):
            with pytest.raises(FAULTS):
                trusted.find_certificate_path([load_certificate(damaged)], time.time())


def openssl_finds_revoked(
    folder: Path, carrier: Holder, root: Holder, others: list[x509.Certificate], crl: bytes
) -> bool:
    """Return whether a certificate was revoked according to OpenSSL, which must find nothing else wrong."""
    files = {"root.pem": [root.certificate], "others.pem": [*carrier.above, *others], "own.pem": [carrier.certificate]}
    for name, certificates in files.items():
        (folder / name).write_bytes(b"".join(one.public_bytes(Encoding.PEM) for one in certificates))
    (folder / "crl.pem").write_bytes(crl)
    command = ["openssl", "verify", "-crl_check", "-extended_crl", "-CAfile", "root.pem", "-untrusted", "others.pem"]
    done = subprocess.run(
        [*command, "-CRLfile", "crl.pem", "own.pem"], cwd=folder, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0 or "certificate revoked" in done.stderr, done.stderr
    return done.returncode != 0


@pytest.mark.skipif(shutil.which("openssl") is None, reason="needs openssl")
@pytest.mark.parametrize("is_indirect", [False, True])
def test_revoked_certificate_is_found_in_a_direct_or_indirect_crl(tmp_path, is_indirect):
    """Signed by its authority; or by somebody whom the root has appointed for all, as in the United States."""
    root, now_s = make_root(), time.time()
    authority = root.issue("STI CA", uses=["key_cert_sign", "crl_sign"])
    lister = root.issue("STI-PA CRL", uses=["crl_sign"], critical=[SHAKEN_POLICY]) if is_indirect else authority
    point = list_at(URL, lister.certificate.subject if is_indirect else None)
    gone, good = (authority.issue(name, code="1234", lists=[point]) for name in ("gone", "good"))
    assert revocation_list_urls(good.certificate) == [URL]
    assert carrier_code(good.certificate) == "1234"
    earlier = authority.issue("earlier", code="2345")
    crl = lister.revoke([earlier.certificate, gone.certificate], is_indirect=is_indirect, signer_url=URL)
    assert signer_certificate_url(crl) == URL
    trusted = TrustedAuthorities([root.certificate])
    path = trusted.find_certificate_path(good.chain, now_s)
    trusted.check_revocation_list(crl, path, lister.chain, now_s)
    for carrier, is_revoked in ((gone, True), (good, False)):
        one = carrier.certificate
        assert ((one.issuer, one.serial_number) in revoked_certificates(crl)) is is_revoked
        others = [lister.certificate] if is_indirect else []
        pem = crl.public_bytes(Encoding.PEM)
        assert openssl_finds_revoked(tmp_path, carrier, root, others, pem) is is_revoked


def test_crl_from_an_unauthorised_signer_is_refused():
    root, now_s = make_root(), time.time()
    authority = root.issue("STI CA", uses=["key_cert_sign", "crl_sign"])
    carrier, stranger = authority.issue("carrier", code="1234"), make_root("Stranger")
    trusted = TrustedAuthorities([root.certificate])
    path = trusted.find_certificate_path(carrier.chain, now_s)
    for signer, may in ((root, True), (authority, True), (carrier, False), (stranger, False)):
        with nullcontext() if may else pytest.raises(UntrustedCertificate):
            trusted.check_revocation_list(signer.revoke([]), path, signer.chain, now_s)
    # Somebody else with the name of an authority.
    with pytest.raises(UntrustedCertificate):
        trusted.check_revocation_list(make_root().revoke([]), path, [], now_s)


SECSIPIDX = ["secsipidx", "-check", "-fidentity", "identity", "-fpubkey", "own.pem", "-expire", "60"]
WITH_AUTHORITIES = ["-ca-file", "root.pem", "-ca-inter", "ca.pem", "-crl-file", "crl.pem", "-cert-verify", "31"]


@pytest.mark.skipif(shutil.which("secsipidx") is None, reason="needs secsipidx")
@pytest.mark.parametrize("is_revoked", [False, True])
def test_another_program_accepts_our_signature_until_the_certificate_is_revoked(tmp_path, is_revoked):
    root = make_root()
    authority = root.issue("STI CA", uses=["key_cert_sign", "crl_sign"])
    carrier = authority.issue("carrier", code="1234")
    for name, holder in (("root", root), ("ca", authority), ("own", carrier)):
        (tmp_path / f"{name}.pem").write_bytes(holder.certificate.public_bytes(Encoding.PEM))
    crl = authority.revoke([carrier.certificate] if is_revoked else [])
    (tmp_path / "crl.pem").write_bytes(crl.public_bytes(Encoding.PEM))
    signer = IdentitySigner(carrier.key, "https://cert.example/a.pem", "123e4567-e89b-12d3-a456-426655440000")
    header = signer.sign("12025550123", "4930901820", is_own=True, now_s=int(time.time()))
    (tmp_path / "identity").write_text(header)
    command = [*SECSIPIDX, *WITH_AUTHORITIES]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode == 0, "revoked" in done.stdout) == (not is_revoked, is_revoked), done.stdout + done.stderr
    assert is_signed_with(parse_passports(header)[0], carrier.certificate)
