"""An authority for tests that issues certificates for signing calls (STIR), and revokes them."""

import datetime as dt
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import AuthorityInformationAccessOID, NameOID
from ecdsa import der

TN_AUTH_LIST = x509.ObjectIdentifier("1.3.6.1.5.5.7.1.26")
SHAKEN_POLICY = x509.CertificatePolicies(
    [x509.PolicyInformation(x509.ObjectIdentifier("2.16.840.1.114569.1.1.3"), None)]
)
_USES = (
    "digital_signature",
    "content_commitment",
    "key_encipherment",
    "data_encipherment",
    "key_agreement",
    "key_cert_sign",
    "crl_sign",
    "encipher_only",
    "decipher_only",
)


def name_of(text: str) -> x509.Name:
    """Return the name of a holder."""
    return x509.Name(
        [x509.NameAttribute(NameOID.ORGANIZATION_NAME, "Lab"), x509.NameAttribute(NameOID.COMMON_NAME, text)]
    )


@dataclass
class Holder:
    """A certificate with its key, and the certificates that it was issued with."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey
    above: Sequence[x509.Certificate] = field(default_factory=list)

    @property
    def chain(self) -> list[x509.Certificate]:
        """Return the certificates that a carrier publishes."""
        return [self.certificate, *self.above]

    @property
    def pem(self) -> bytes:
        """Return what a carrier publishes."""
        return b"".join(one.public_bytes(Encoding.PEM) for one in self.chain)

    def write(self, path: Path) -> Path:
        """Write key and certificates into one file, as the option stir_key takes them."""
        key = self.key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
        path.write_bytes(key + self.pem)
        return path

    def issue(
        self,
        name: str,
        *,
        code: str = "",
        uses: Sequence[str] = (),
        lists: Sequence[x509.DistributionPoint] = (),
        critical: Sequence[x509.ExtensionType] = (),
    ) -> Holder:
        """Return a certificate for a carrier (``code``), an authority (uses ``key_cert_sign``) or another purpose.

        critical: further extensions, marked as critical; they replace the usual ones of the same type.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        return Holder(
            _certificate(name, key, self, code, uses or ["digital_signature"], lists, critical),
            key,
            [] if self.is_root else self.chain,
        )

    @property
    def is_root(self) -> bool:
        """Return whether nobody else has issued the certificate."""
        return self.certificate.issuer == self.certificate.subject

    def revoke(
        self, certificates: Sequence[x509.Certificate], *, is_indirect: bool = False, signer_url: str = ""
    ) -> x509.CertificateRevocationList:
        """Return a list of revoked certificates; ``is_indirect``: also of other authorities."""
        now = dt.datetime.now(dt.UTC)
        builder = x509.CertificateRevocationListBuilder().issuer_name(self.certificate.subject)
        builder = builder.last_update(now).next_update(now + dt.timedelta(days=1))
        if is_indirect:
            point = x509.IssuingDistributionPoint(None, None, False, False, None, True, False)
            builder = builder.add_extension(point, critical=True)
        if signer_url:
            where = x509.AccessDescription(
                AuthorityInformationAccessOID.CA_ISSUERS, x509.UniformResourceIdentifier(signer_url)
            )
            builder = builder.add_extension(x509.AuthorityInformationAccess([where]), critical=False)
        issuer = self.certificate.subject
        for one in certificates:
            entry = x509.RevokedCertificateBuilder().serial_number(one.serial_number).revocation_date(now)
            if is_indirect and one.issuer != issuer:
                # As in RFC 5280, 5.3.3: the following entries have the same issuer.
                entry = entry.add_extension(x509.CertificateIssuer([x509.DirectoryName(one.issuer)]), critical=True)
                issuer = one.issuer
            builder = builder.add_revoked_certificate(entry.build())
        return builder.sign(self.key, hashes.SHA256())


def make_root(name: str = "STI root", critical: Sequence[x509.ExtensionType] = ()) -> Holder:
    """Return an authority that nobody else has issued."""
    key = ec.generate_private_key(ec.SECP256R1())
    return Holder(_certificate(name, key, None, "", ["key_cert_sign", "crl_sign"], (), critical), key)


def with_null_parameter(document: x509.Certificate | x509.CertificateRevocationList, signer: Holder) -> bytes:
    """Return a document in PEM, signed again with a NULL parameter after its algorithm, as one US root has it."""
    is_list = isinstance(document, x509.CertificateRevocationList)
    signed = document.tbs_certlist_bytes if is_list else document.tbs_certificate_bytes
    identifier = bytes.fromhex("06082a8648ce3d040302")
    algorithm = der.encode_sequence(identifier, b"\x05\x00")
    signed = der.encode_sequence(der.remove_sequence(signed)[0].replace(der.encode_sequence(identifier), algorithm, 1))
    signature = der.encode_bitstring(signer.key.sign(signed, ec.ECDSA(hashes.SHA256())), 0)
    return der.topem(der.encode_sequence(signed, algorithm, signature), "X509 CRL" if is_list else "CERTIFICATE")


def list_at(url: str, issuer: x509.Name | None = None) -> x509.DistributionPoint:
    """Return where a certificate's revocation list is, and who else than its issuer signs it."""
    signer = [x509.DirectoryName(issuer)] if issuer else None
    return x509.DistributionPoint([x509.UniformResourceIdentifier(url)], None, None, signer)


def _certificate(
    name: str,
    key: ec.EllipticCurvePrivateKey,
    issuer: Holder | None,
    code: str,
    uses: Sequence[str],
    lists: Sequence[x509.DistributionPoint],
    critical: Sequence[x509.ExtensionType],
) -> x509.Certificate:
    now, subject = dt.datetime.now(dt.UTC), name_of(name)
    above = issuer.key if issuer is not None else key
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer.certificate.subject if issuer is not None else subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - dt.timedelta(days=1))
        .not_valid_after(now + dt.timedelta(days=30))
        .add_extension(x509.KeyUsage(**{use: use in uses for use in _USES}), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(above.public_key()), critical=False)
    )
    for extension in {
        one.oid: one for one in (x509.BasicConstraints("key_cert_sign" in uses, None), *critical)
    }.values():
        builder = builder.add_extension(extension, critical=True)
    if code:
        # TNAuthorizationList with one ServiceProviderCode, an IA5String (RFC 8226, 9).
        text = bytes([0x16, len(code)]) + code.encode()
        entry = bytes([0xA0, len(text)]) + text
        value = x509.UnrecognizedExtension(TN_AUTH_LIST, bytes([0x30, len(entry)]) + entry)
        builder = builder.add_extension(value, critical=False)
    if lists:
        builder = builder.add_extension(x509.CRLDistributionPoints(lists), critical=False)
    return builder.sign(above, hashes.SHA256())
