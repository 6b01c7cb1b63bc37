"""Fetching certificates and revocation lists from untrusted URLs."""

import asyncio
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from structlog.testing import capture_logs

from ledger.errors import ConfigError
from ledgerd.call_verification.passports import IdentitySigner, parse_passports
from ledgerd.call_verification.service import web_documents
from ledgerd.call_verification.service.identity_verifier import IdentityVerifier, read_signer
from ledgerd.call_verification.service.web_documents import WebFetcher, is_public
from tests.integration.call_verification.certificate_site import serving
from tests.kits.stir_kit import SHAKEN_POLICY, Holder, list_at, make_root, with_null_parameter
from tests.kits.tls_kit import write_certificate

CALLER, CALLEE = "12025550123", "4930901820"


@asynccontextmanager
async def verifying(folder: Path, root: Holder, fetcher: WebFetcher) -> AsyncIterator[IdentityVerifier]:
    """Yield a verifier that trusts one authority."""
    (folder / "roots.pem").write_bytes(root.pem)
    verifier = IdentityVerifier(folder / "roots.pem", fetcher)
    try:
        yield verifier
    finally:
        await verifier.close()


def header(carrier: Holder, url: str) -> str:
    """Return a carrier's signature of a call."""
    return IdentitySigner(carrier.key, url, "").sign(CALLER, CALLEE, is_own=True, now_s=int(time.time()))


async def test_a_certificate_is_fetched_once(tmp_path):
    root = make_root()
    carrier = root.issue("carrier", code="1234")
    async with serving(tmp_path) as site, verifying(tmp_path, root, site.web) as verifier:
        site.files["/a.pem"] = carrier.pem
        found = [
            await verifier.are_genuine(parse_passports(header(carrier, f"{site.url}/{path}")))
            for path in ("a.pem", "a.pem", "slow", "moved", "other")
        ]
        assert found == [True, True, True, False, False]
        assert site.asked == ["/a.pem", "/slow", "/moved", "/other"]
        # A signature of somebody who names the certificate of another.
        assert not await verifier.are_genuine(parse_passports(header(make_root(), f"{site.url}/a.pem")))


async def test_list_of_an_authority_needs_no_download_of_its_signer(tmp_path):
    root = make_root()
    async with serving(tmp_path) as site, verifying(tmp_path, root, site.web) as verifier:
        carrier = root.issue("carrier", code="1234", lists=[list_at(f"{site.url}/a.crl")])
        crl = root.revoke([carrier.certificate], signer_url=f"{site.url}/missing.pem")
        site.files |= {"/a.pem": carrier.pem, "/a.crl": crl.public_bytes(Encoding.DER)}
        assert not await verifier.are_genuine(parse_passports(header(carrier, f"{site.url}/a.pem")))
        assert site.asked == ["/a.pem", "/a.crl"]


async def test_revoked_certificate_is_no_longer_accepted(tmp_path, monkeypatch):
    root = make_root()
    async with serving(tmp_path) as site, verifying(tmp_path, root, site.web) as verifier:
        places = {name: [list_at(f"{site.url}/{name}.crl")] for name in ("good", "gone", "late", "missing", "forged")}
        carriers = {name: root.issue(name, code="1234", lists=point) for name, point in places.items()}
        lister = root.issue("lister", uses=["crl_sign"])
        site.files["/lister.pem"] = lister.pem
        for name, carrier in carriers.items():
            site.files[f"/{name}.pem"] = carrier.pem
            signer = make_root() if name == "forged" else lister
            revoked = [] if name in {"good", "late"} else [carrier.certificate]
            crl = signer.revoke(revoked, is_indirect=True, signer_url=f"{site.url}/lister.pem")
            site.files[f"/{name}.crl"] = crl.public_bytes(Encoding.PEM if name == "gone" else Encoding.DER)
        del site.files["/missing.crl"]

        async def ask(names: Mapping[str, Holder]) -> set[str]:
            sent = {name: header(carrier, f"{site.url}/{name}.pem") for name, carrier in names.items()}
            return {name for name, text in sent.items() if await verifier.are_genuine(parse_passports(text))}

        # Without a list that can be trusted, a certificate counts: no genuine call suffers from a server that is down.
        assert await ask(carriers) == {"good", "late", "missing", "forged"}
        late = lister.revoke([carriers["late"].certificate], is_indirect=True, signer_url=f"{site.url}/lister.pem")
        site.files["/late.crl"] = late.public_bytes(Encoding.DER)
        assert "late" in await ask(carriers)
        later_ms = web_documents.steady_ms() + web_documents.REFRESH_INTERVAL_MS
        monkeypatch.setattr(web_documents, "steady_ms", lambda: later_ms)
        # Nobody waits for the new list.
        assert "late" in await ask({"late": carriers["late"]})
        await asyncio.gather(*verifier._revocations._fetching.values())
        assert await ask({"late": carriers["late"]}) == set()
        # The last list counts for as long as there is no new one.
        site.files.clear()
        later_ms += web_documents.REFRESH_INTERVAL_MS
        await ask(carriers)
        await asyncio.gather(*verifier._revocations._fetching.values())
        assert await ask({"gone": carriers["gone"]}) == set()


async def test_us_style_shaken_certificates_and_crls_are_handled(tmp_path):
    """The STI-PA's signer and one authority mark their policies as critical; another writes NULL parameters."""
    administrator, strict, old = make_root("STI-PA"), make_root("Strict", [SHAKEN_POLICY]), make_root("Old")
    lister = administrator.issue("CRL", uses=["crl_sign"], critical=[x509.BasicConstraints(True, 0), SHAKEN_POLICY])
    damaged = b"-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n"
    (tmp_path / "roots.pem").write_bytes(
        administrator.pem + damaged + strict.pem + with_null_parameter(old.certificate, old)
    )
    async with serving(tmp_path) as site:
        point = [list_at(f"{site.url}/crl", lister.certificate.subject)]
        carriers = {
            "strict": strict.issue("carrier", code="1234", lists=point, critical=[SHAKEN_POLICY]),
            "old": old.issue("carrier", code="2345", lists=point),
            "revoked": strict.issue("revoked", code="3456", lists=point),
            "foreign": make_root("Foreign").issue("carrier", code="4567"),
        }
        site.files = {f"/{name}": carrier.pem for name, carrier in carriers.items()}
        site.files["/old"] = with_null_parameter(carriers["old"].certificate, old)
        site.files["/lister"] = lister.pem + administrator.pem
        crl = lister.revoke([carriers["revoked"].certificate], is_indirect=True, signer_url=f"{site.url}/lister")
        site.files["/crl"] = with_null_parameter(crl, lister)
        with capture_logs() as lines:
            verifier = IdentityVerifier(tmp_path / "roots.pem", site.web)
            try:
                sent = {name: parse_passports(header(one, f"{site.url}/{name}")) for name, one in carriers.items()}
                assert [name for name in sent if await verifier.are_genuine(sent[name])] == ["strict", "old"]
            finally:
                await verifier.close()
    assert [(line["event"], line.get("number") or line["detail"]) for line in lines] == [
        ("STIR authority skipped", 2),
        ("STIR certificate rejected", "revoked"),
        ("STIR certificate rejected", "the certificate was not issued by an authority in stir_roots"),
    ]


async def test_verifier_does_not_fetch_from_private_addresses(tmp_path):
    root = make_root()
    carrier = root.issue("carrier", code="1234")
    async with serving(tmp_path) as site, verifying(tmp_path, root, WebFetcher(tls=site.web._tls)) as verifier:
        site.files["/a.pem"] = carrier.pem
        for address in (site.url, site.url.replace("localhost", "127.0.0.1"), site.url.replace("https", "http")):
            assert not await verifier.are_genuine(parse_passports(header(carrier, f"{address}/a.pem")))
        assert site.asked == []
        await site.web.close()


def test_private_and_special_use_addresses_are_not_public():
    private = (
        "127.0.0.1",
        "10.1.2.3",
        "192.168.1.1",
        "169.254.1.1",
        "100.64.0.1",
        "::1",
        "fe80::1",
        "fd00::1",
        "224.0.0.1",
    )
    assert [address for address in private if is_public(address)] == []
    assert is_public("93.184.215.14")


def test_unreadable_root_certificates_are_a_config_error(tmp_path):
    (tmp_path / "roots.pem").write_text("nothing")
    for name in ("roots.pem", "missing.pem"):
        with pytest.raises(ConfigError):
            IdentityVerifier(tmp_path / name)


def test_invalid_signing_key_or_missing_url_is_a_config_error(tmp_path):
    pair = write_certificate(tmp_path, hosts=["localhost"])
    for key, url in ((pair.certificate, "https://cert.example/a.pem"), (pair.key, "")):
        with pytest.raises(ConfigError):
            read_signer(key, url)
