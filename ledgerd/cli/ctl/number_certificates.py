"""``ledgerctl numbers certificate`` and ``revoke-certificate``: let a customer use a number with a key, or stop that.

Source: docs/connect/own-number.md and docs/spec/protocol.md, "Registrations".
"""

import fcntl
import os
import re
import time
from base64 import b64decode, urlsafe_b64decode, urlsafe_b64encode
from pathlib import Path
from typing import Annotated, Final
from urllib.parse import urlsplit

import msgspec
import typer

from ledger.codec import encode
from ledger.crypto import PrivateKey, check_public_key
from ledger.errors import BadSignature, ConfigError, config_errors
from ledger.number_entries import PREFIX_DIGITS_MAX
from ledger.readable_json import to_readable
from ledger.util.time_units import DAY_MS
from ledgerd.base.http.access import LOOPBACK_HOSTS
from ledgerd.call_verification.numbers import digits_of
from ledgerd.call_verification.registrations import NumberCertificate, make_certificate
from ledgerd.call_verification.revoked_certificates import FILE_BYTES_MAX, Revocation, read_revocations
from ledgerd.cli.common.formatting import format_time
from ledgerd.cli.common.options import Nodes
from ledgerd.cli.common.output import print_json, print_line
from ledgerd.cli.ctl.signing import GenesisFile, MemberName, SubmitKeyFile, SubmitKeyOptions, open_signer

CERTIFICATE_DAYS_MAX: Final = 366
LINK_PATH: Final = "#/phone/take/"
"""Path of the web page that reads a customer's number and key from the rest of the link. It begins with ``#``, because
browsers do not send that part of an address to the server.
"""


def certificate(
    number: Annotated[str, typer.Argument(help="Your customer's number with its country code, e.g. +442071838750.")],
    key_file: SubmitKeyFile,
    public_key: Annotated[
        str, typer.Argument(metavar="PUBLIC-KEY", help="Your customer's public key: 66 hex digits.")
    ] = "",
    link: Annotated[
        str,
        typer.Option(
            metavar="URL",
            help=(
                "Generate the customer's key too, and print a link to your Phone page at this URL. The link "
                "contains the key and the certificate."
            ),
        ),
    ] = "",
    days: Annotated[
        int, typer.Option(min=1, max=CERTIFICATE_DAYS_MAX, help="Days until the certificate expires.")
    ] = 30,
    node: Nodes = None,
    as_member: MemberName = "",
    genesis: GenesisFile = None,
) -> None:
    """Print a number certificate, which lets a customer register for a number with their own key.

    Give it to the customer; it is useless without the private key. It is only accepted if the signing key is listed in
    your nodes' certificate_keys option.

    With --link, the customer does not need a key. Anyone who has the link can use the number.
    """
    digits = digits_of(number)
    if not digits:
        raise ConfigError("invalid international number", where="NUMBER", expected="e.g. +442071838750", actual=number)
    if bool(public_key) == bool(link):
        expected = "the customer's public key, or --link with the address of your Phone page"
        raise ConfigError("either a key or --link is required", where="PUBLIC-KEY", expected=expected)
    page = _parse_page_address(link) if link else ""
    user = PrivateKey.generate() if link else None
    point = user.public_key if user is not None else _parse_public_key(public_key)
    signer = open_signer(SubmitKeyOptions(key_file, node, as_member=as_member, genesis=genesis))
    if genesis is None:
        # The node does not need to see the rest of the number.
        _check_served(signer.get(f"/v1/numbers/{digits[:PREFIX_DIGITS_MAX]}"), signer.member_id, number)
    # 30 s less than the maximum, because another node's clock may be behind.
    until_ms = time.time_ns() // 1_000_000 + min(days * DAY_MS, CERTIFICATE_DAYS_MAX * DAY_MS - 30_000)
    made = make_certificate(signer.chain_id, digits, point, key=signer.key, until_ms=until_ms)
    if user is None:
        print_json(to_readable(made))
        return
    print_line(page + LINK_PATH + encode_phone_link(digits, user, made))
    print_line(
        f"\nAnyone with this link can use +{digits} until {format_time(until_ms)}. Give it only to this "
        "customer,\nas a QR code in person or in an encrypted message. Do not send it by SMS or "
        f"email.\nPublic key (needed to revoke the link): {point.hex()}"
    )


def revoke_certificate(
    target: Annotated[str, typer.Argument(metavar="LINK|NUMBER", help="The link to revoke, or the customer's number.")],
    file: Annotated[Path, typer.Option(help="The file specified by the node's revoked_certificates option.")],
    public_key: Annotated[
        str, typer.Argument(metavar="[PUBLIC-KEY]", help="With a number: the key of the link or certificate to revoke.")
    ] = "",
    is_all: Annotated[
        bool, typer.Option("--all", help="Revoke all links for the number, including future ones.")
    ] = False,
    keep: Annotated[
        list[str] | None,
        typer.Option(metavar="PUBLIC-KEY", help="With --all: a key that stays valid; may be repeated."),
    ] = None,
) -> None:
    """Revoke a phone link or number certificate before it expires.

    Run this on each of your nodes. It takes effect within a minute, without a restart.
    """
    is_link = LINK_PATH in target
    if is_link + bool(public_key) + is_all != 1:
        raise ConfigError("expected a link, a number with a public key, or a number with --all", where="LINK|NUMBER")
    if keep and not is_all:
        raise ConfigError("this option requires --all", where="--keep")
    if is_link:
        revocation = Revocation(*_decode_phone_link(target))
    elif digits := digits_of(target):
        key = _parse_public_key(public_key) if public_key else None
        revocation = Revocation(digits, key, tuple(map(_parse_public_key, keep or ())))
    else:
        raise ConfigError("invalid number", where="NUMBER", expected="e.g. +442071838750", actual=target)
    # Refuses a missing or invalid file: no node would apply it.
    read_revocations(file)
    with config_errors("cannot be written", str(file)), file.open("a+b") as stream:
        fcntl.flock(stream, fcntl.LOCK_EX)
        stream.seek(0)
        before = stream.read()
        line = (b"\n" if before[-1:] not in b"\n" else b"") + revocation.line().encode() + b"\n"
        if len(before) + len(line) > FILE_BYTES_MAX:
            raise ConfigError(
                "the revocation file is full", where=str(file), hint="Remove lines for expired certificates"
            )
        stream.write(line)
        stream.flush()
        os.fsync(stream.fileno())
    print_line(f"Added to {file}: {revocation.line()}\nRepeat this on each of your other nodes.")


def _decode_phone_link(link: str) -> tuple[str, bytes]:
    """Return the number and public key of a link. Raises ConfigError."""
    text = link.partition(LINK_PATH)[2].strip()
    try:
        data = urlsafe_b64decode(text + "=" * (-len(text) % 4))
        digits, _, made = msgspec.msgpack.decode(data, type=tuple[str, bytes, NumberCertificate])
    except ValueError, msgspec.DecodeError:
        digits = ""
    if not digits or digits_of(f"+{digits}") != digits:
        raise ConfigError("the link is incomplete or damaged", where="LINK")
    return digits, made.public_key


def encode_phone_link(digits: str, key: PrivateKey, certificate: NumberCertificate) -> str:
    """Return the part of a link after ``LINK_PATH``: number, key and certificate. ``phone_link.js`` decodes it."""
    body = "".join(key.to_pem().decode().splitlines()[1:-1])
    return urlsafe_b64encode(encode([digits, b64decode(body), certificate])).decode().rstrip("=")


def _parse_page_address(link: str) -> str:
    """Return the address of a page without a trailing ``#``. Raises ConfigError unless it is over HTTPS or local."""
    parts = urlsplit(link)
    is_safe = parts.scheme == "https" or (parts.scheme == "http" and parts.hostname in LOOPBACK_HOSTS)
    if not is_safe or not parts.hostname or parts.fragment:
        expected = "a URL such as https://phone.carrier.example/"
        raise ConfigError("invalid HTTPS URL", where="--link", expected=expected, actual=link)
    return link.removesuffix("#")


def _parse_public_key(text: str) -> bytes:
    """Return a customer's public key. Raises ConfigError."""
    expected = "66 hex digits starting with 02 or 03, as shown by the customer's page or program"
    if not re.fullmatch(r"0[23][0-9a-fA-F]{64}", text.strip(), re.ASCII):
        raise ConfigError("invalid public key", where="PUBLIC-KEY", expected=expected, actual=text)
    point = bytes.fromhex(text)
    try:
        check_public_key(point)
    except BadSignature:
        raise ConfigError("invalid P-256 public key", where="PUBLIC-KEY", expected=expected, actual=text) from None
    return point


def _check_served(answer: dict[str, object], member_id: str, number: str) -> None:
    """Raise ConfigError if a certificate would not be valid, because the member does not serve the number."""
    held = answer["range"]
    actual = held["member_id"] if isinstance(held, dict) else "no member"
    if actual != member_id:
        hint = (
            "Check which member serves it with ledgerctl numbers lookup, and change that with ledgerctl numbers grant"
        )
        raise ConfigError(
            f"{number} is not served by the member that owns this key",
            where="NUMBER",
            expected=member_id,
            actual=actual,
            hint=hint,
        )
