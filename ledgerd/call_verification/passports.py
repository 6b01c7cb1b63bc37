"""Makes and reads the signatures that networks put into the header ``Identity`` of a call (STIR).

In calls that arrive, only full attestation counts: the signer knows the customer, and that the number is theirs. Each
time a call is forwarded, the network of the forwarding number adds another signature.

Source: RFC 8224, RFC 8225, RFC 8588 and RFC 8946.
"""

import binascii
import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Iterator, Sequence
from typing import Annotated, Final, NamedTuple

import msgspec
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature

FRESH_S: Final = 60
"""How old a signature may be, and how far the signer's clock may be ahead (RFC 8224, 12.1)."""
HEADER_CHARACTERS_MAX: Final = 8_192
HALF_BYTES: Final = 32
"""A signature is two numbers of this length."""
TYPES: Final = frozenset({"shaken", "div", "div-o"})
FORWARDS_MAX: Final = 5
"""How often a call may have been forwarded: each time takes another certificate to check."""
_FULL: Final = "A"
_GATEWAY: Final = "C"
"""The signer has only passed the call on."""
_TOKEN: Final = re.compile(r"([\w-]+)\.([\w-]+)\.([\w-]+)\s*(?:;.*)?", re.ASCII | re.DOTALL)


class _Head(msgspec.Struct, frozen=True):
    """The header of a PASSporT, with its fields in the alphabetical order that signing needs (RFC 8225, 9)."""

    alg: str
    ppt: str
    typ: str
    x5u: str


class _Number(msgspec.Struct, frozen=True):
    tn: str


class _Callees(msgspec.Struct, frozen=True):
    tn: list[str]


class _Claims(msgspec.Struct, frozen=True, omit_defaults=True):
    dest: _Callees
    iat: Annotated[int, msgspec.Meta(ge=0)]
    orig: _Number
    attest: str = ""
    div: _Number | None = None
    opt: str = ""
    origid: str = ""


class Passport(NamedTuple):
    """A PASSporT (RFC 8225): a signed statement about a call. Its signature was not checked yet."""

    caller: str
    callees: Sequence[str]
    forwarded_from: str
    """The number that has forwarded the call; empty in the signature of the caller's network."""
    is_full: bool
    """The caller's network knows that the number is the caller's."""
    signed_s: int
    certificate_url: str
    token: str
    """The whole PASSporT as in the header ``Identity``, without the header's parameters."""

    @property
    def signed_bytes(self) -> bytes:
        """Return the bytes that the signature covers."""
        return self.token.rpartition(".")[0].encode()

    @property
    def signature(self) -> bytes:
        """Return the signature: two numbers of ``HALF_BYTES`` each."""
        return _from_base64url(self.token.rpartition(".")[2])


def parse_passports(header: str) -> list[Passport]:
    """Return the PASSporTs in ``Identity`` headers, separated by commas, or in bare tokens; skip unreadable ones."""
    return [
        passport
        for text in header[:HEADER_CHARACTERS_MAX].split(",")
        for passport in _parse_passport_chain(text.strip())
    ]


def _parse_passport_chain(text: str) -> Iterator[Passport]:
    """Yield a PASSporT, then the earlier ones in its field ``opt``; nothing if its type is unknown or it is damaged."""
    found = _TOKEN.fullmatch(text)
    if found is None:
        return
    head_text, claims_text, signature = found.groups()
    try:
        head = msgspec.json.decode(_from_base64url(head_text), type=_Head)
        claims = msgspec.json.decode(_from_base64url(claims_text), type=_Claims)
        is_whole = len(_from_base64url(signature)) == 2 * HALF_BYTES
    except msgspec.DecodeError, binascii.Error, RecursionError:
        return
    is_forwarded = head.ppt != "shaken"
    if not is_whole or (head.alg, head.typ) != ("ES256", "passport") or head.ppt not in TYPES:
        return
    if is_forwarded != (claims.div is not None):
        return
    yield Passport(
        caller=claims.orig.tn,
        callees=claims.dest.tn,
        forwarded_from=claims.div.tn if claims.div is not None else "",
        is_full=not is_forwarded and claims.attest == _FULL,
        signed_s=claims.iat,
        certificate_url=head.x5u,
        token=f"{head_text}.{claims_text}.{signature}",
    )
    if head.ppt == "div-o":
        yield from _parse_passport_chain(claims.opt)


def find_proof(passports: Sequence[Passport], caller: str, callee: str, now_s: float) -> list[Passport]:
    """Return the PASSporTs that prove that ``caller`` has called ``callee``, directly or by way of call forwarding.

    The first is the newest. The last was made by the caller's network, with full attestation. The list is empty if any
    of them is missing or too old.
    """
    usable = [one for one in passports if one.caller == caller and abs(now_s - one.signed_s) <= FRESH_S]
    chain: list[Passport] = []
    while len(chain) <= FORWARDS_MAX:
        for one in usable:
            if callee in one.callees and one.is_full:
                return [*chain, one]
        step = next((one for one in usable if callee in one.callees and one.forwarded_from), None)
        if step is None:
            break
        # Each is used once, or two that refer to each other would never end.
        usable.remove(step)
        chain.append(step)
        callee = step.forwarded_from
    return []


def find_forwarded_call(
    passports: Sequence[Passport], caller: str, callee: str, serves: Callable[[str], bool]
) -> tuple[Passport, str] | None:
    """Return the newest PASSporT of a call that this carrier forwards, and the number that forwards the call.

    Returns None if the PASSporTs do not show that a number of this carrier forwards the call.

    callee: the number to which the call is forwarded. serves: returns whether a number is this carrier's.
    """
    left = {one.forwarded_from for one in passports}
    for one in passports:
        own = next(filter(serves, one.callees), "")
        if one.caller == caller and own and callee not in one.callees and left.isdisjoint(one.callees):
            return one, own
    return None


class IdentitySigner:
    """Signs the calls of one carrier."""

    def __init__(self, key: ec.EllipticCurvePrivateKey, certificate_url: str, origin: str) -> None:
        """origin: a UUID that says from which node a call comes, but not from whom."""
        self._key = key
        self._url = certificate_url
        self._origin = origin

    def sign(self, caller: str, callee: str, *, is_own: bool, now_s: int) -> str:
        """Return the header ``Identity`` for a call; ``is_own``: this carrier serves the caller's number."""
        attest = _FULL if is_own else _GATEWAY
        return self._sign_header(
            "shaken", _Claims(_Callees([callee]), now_s, _Number(caller), attest, origid=self._origin)
        )

    def sign_forwarded(self, before: Passport, own: str, callee: str, *, is_nested: bool = False) -> str:
        """Return the additional header ``Identity`` for a call that ``own``, a number of this carrier, forwards.

        before: the call's newest PASSporT.
        is_nested: the new PASSporT contains ``before``. A call placement service needs that, because it accepts only
        one PASSporT for a call.
        """
        claims = _Claims(_Callees([callee]), before.signed_s, _Number(before.caller), div=_Number(own))
        if is_nested:
            return self._sign_header("div-o", msgspec.structs.replace(claims, opt=before.token))
        return self._sign_header("div", claims)

    def _sign_header(self, kind: str, claims: _Claims) -> str:
        head = _Head("ES256", kind, "passport", self._url)
        text = (
            f"{_to_base64url(msgspec.json.encode(head))}.{_to_base64url(msgspec.json.encode(claims, order='sorted'))}"
        )
        halves = decode_dss_signature(self._key.sign(text.encode(), ec.ECDSA(hashes.SHA256())))
        signature = _to_base64url(b"".join(half.to_bytes(HALF_BYTES) for half in halves))
        return f"{text}.{signature};info=<{self._url}>;alg=ES256;ppt={kind}"


def _to_base64url(data: bytes) -> str:
    return urlsafe_b64encode(data).decode().rstrip("=")


def _from_base64url(text: str) -> bytes:
    return urlsafe_b64decode(text + "=" * (-len(text) % 4))
