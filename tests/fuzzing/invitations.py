"""Parsers of invitations: the code, a guest's request and the inviter's reply."""

import io
from functools import cache

from ledger.codec import decode, encode
from ledger.crypto import PrivateKey
from ledger.errors import BadSignature, ConfigError, EncodingError, PeerError
from ledgerd.carrier.installation.invitations.code import Code, parse_code
from ledgerd.carrier.installation.invitations.guest import check_offer
from ledgerd.carrier.installation.invitations.messages import Identity, Offer, Reply, Request
from ledgerd.carrier.upkeep.standby.changes import (
    Block,
    Commit,
    Include,
    KeptBlock,
    Part,
    Receiver,
    Remove,
    Write,
    encode_frame,
    read_changes,
)
from ledgerd.setup.founding import make_genesis
from ledgerd.setup.member_file import MemberFile, parse_member_file
from tests.fuzzing.target import Target

CODE = Code("wss://alpha.example:9090", bytes(16), bytes(range(16)))


@cache
def identity(name: str) -> Identity:
    keys = [PrivateKey.from_seed(f"{name}{role}".encode()).public_key for role in range(3)]
    return Identity(name, *keys, f"wss://{name}.example:9090")


@cache
def request() -> Request:
    return Request.signed(CODE.secret, identity("beta"), "accept", PrivateKey.from_seed(b"beta0"))


@cache
def offer() -> Offer:
    alpha, beta = identity("alpha"), identity("beta")
    genesis = make_genesis("alpha-beta", [alpha.as_founder(), beta.as_founder()], genesis_time_ms=0)
    return Offer("private", bytes(16), alpha, [beta], genesis, [], [])


def check_code(data: bytes) -> None:
    assert parse_code(data.decode("utf-8", "surrogateescape")) == CODE


def check_request(data: bytes) -> None:
    received = decode(data, Request)
    received.guest.check()
    assert received.is_authentic() == (received == request())


def check_reply(data: bytes) -> None:
    received = decode(data, Reply).offer
    if received is not None:
        check_offer(received, identity("beta"), CODE)
        assert (received.fingerprint == offer().fingerprint) == (received == offer())


def standby_changes() -> list[bytes]:
    compressed = Receiver().encode_block(0, bytes(500), b"")
    later = KeptBlock(0, bytes(16)), Part(bytes(16), 0, b"abc"), Include(bytes(16)), Commit(1, 2, 2)
    return [
        b"".join(map(encode_frame, (Remove("a/b/"), Write("a/c", 3), Block(0, b"abc"), Commit(1, 2)))),
        compressed + b"".join(map(encode_frame, later)),
    ]


def check_standby_changes(data: bytes) -> None:
    *changes, last = read_changes(io.BytesIO(data))
    names = [change.name for change in changes if isinstance(change, Remove | Write)]
    assert isinstance(last, Commit)
    assert not any(name.startswith("/") or ".." in name.split("/") for name in names)


def member_files() -> list[bytes]:
    key = "036b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c296"  # the generator of P-256
    return [MemberFile("alpha", key, key, key, "wss://alpha.example:9090", "GB").to_json()]


def check_member_file(data: bytes) -> None:
    member = parse_member_file(data, where="file")
    assert parse_member_file(member.to_json(), where="file").fingerprint == member.fingerprint


TARGETS = (
    Target("member-file", member_files, check_member_file, (ConfigError,)),
    Target("standby-changes", standby_changes, check_standby_changes, (PeerError,)),
    Target("invitation-code", lambda: [CODE.to_text().encode()], check_code, (ConfigError,)),
    Target(
        "invitation-request", lambda: [encode(request())], check_request, (EncodingError, BadSignature, ConfigError)
    ),
    Target("invitation-reply", lambda: [encode(Reply("open", offer()))], check_reply, (EncodingError, PeerError)),
)
