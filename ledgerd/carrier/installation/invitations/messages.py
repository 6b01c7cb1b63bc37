"""The request that a guest repeats until its invitation is complete, the reply, and the fingerprint."""

from hashlib import sha256
from typing import Annotated, Final, Literal

from msgspec import Meta

from ledger.codec import Bytes16, Bytes33, Bytes64, MemberId, Wire, encode
from ledger.crypto import PrivateKey, check_public_key, is_valid_signature
from ledger.errors import ConfigError
from ledger.genesis import MEMBERS_MAX, Endpoint, Genesis
from ledgerd.carrier.installation.directory import Carrier, ChainKeys
from ledgerd.carrier.installation.endpoint import parse_endpoint
from ledgerd.setup.founding import Founder
from ledgerd.setup.member_file import fingerprint_digits

PATH: Final = "/invitations/1"
CONTENT_TYPE: Final = "application/msgpack"
REQUEST_BYTES_MAX: Final = 1024
REPLY_BYTES_MAX: Final = 2 * 1024 * 1024
"""Room for the largest genesis."""
PEERS_MAX: Final = 32
FOUNDER_WEIGHT: Final = 100

Kind = Literal["private", "found", "admit"]
"""A private chain of two; a new shared chain; or admission to an existing shared chain."""
Answer = Literal["none", "accept", "decline"]
Status = Literal["open", "complete", "declined", "expired", "unknown", "used", "other-name"]


class Identity(Wire, frozen=True):
    """A carrier's name, public keys and endpoint on one chain."""

    name: MemberId
    node: Bytes33
    submit: Bytes33
    govern: Bytes33
    endpoint: Endpoint

    def as_founder(self) -> Founder:
        """Return this carrier as a founding member; all founders have the same weight."""
        return Founder(self.name, FOUNDER_WEIGHT, self.node, self.submit, self.govern, self.endpoint)

    def check(self) -> None:
        """Raise LedgerError if a key or the endpoint cannot be used."""
        for key in (self.node, self.submit, self.govern):
            check_public_key(key)
        if self.endpoint and parse_endpoint(self.endpoint, where="endpoint") != self.endpoint:
            raise ConfigError("invalid endpoint", where="endpoint", expected="wss://HOST:PORT", actual=self.endpoint)


class Offer(Wire, frozen=True):
    """Everything that inviter and guests confirm. It is made once, when the last guest has presented its keys."""

    kind: Kind
    nonce: Bytes16
    """Unknown to a guest until its keys are fixed, so that it cannot search for keys with a chosen fingerprint."""
    inviter: Identity
    guests: Annotated[list[Identity], Meta(min_length=1, max_length=MEMBERS_MAX)]
    genesis: Genesis
    members: Annotated[list[MemberId], Meta(max_length=MEMBERS_MAX)]
    """For an admission, the present members as the inviter's node reports them."""
    peers: Annotated[list[Endpoint], Meta(max_length=PEERS_MAX)]
    """For an admission, further nodes to dial."""

    @property
    def fingerprint(self) -> str:
        """The digits that both sides compare by telephone, in groups of four."""
        return fingerprint_digits(_hash("offer", self))

    def others(self, name: str) -> list[str]:
        """Return the members of the chain except for one, in alphabetical order."""
        return sorted({self.inviter.name, *(guest.name for guest in self.guests), *self.members} - {name})

    def peers_of(self, name: str) -> list[str]:
        """Return the addresses that a member dials."""
        endpoints = [party.endpoint for party in (self.inviter, *self.guests) if party.name != name]
        return [endpoint for endpoint in dict.fromkeys([*endpoints, *self.peers]) if endpoint]


class Request(Wire, frozen=True):
    """A guest presents the secret of its code and its keys, and answers the offer once it has one."""

    secret: Bytes16
    guest: Identity
    answer: Answer
    signature: Bytes64
    """By the guest's node key, so that nobody else who has the code can answer in its name."""

    @classmethod
    def signed(cls, secret: bytes, guest: Identity, answer: Answer, key: PrivateKey) -> Request:
        """Return a request, signed with the guest's node key."""
        return cls(secret, guest, answer, key.sign(_hash("request", (secret, guest, answer))))

    def is_authentic(self) -> bool:
        """Return whether the sender has the node key that it presents."""
        digest = _hash("request", (self.secret, self.guest, self.answer))
        return is_valid_signature(self.guest.node, digest, self.signature)


class Reply(Wire, frozen=True):
    """The state of an invitation."""

    status: Status
    offer: Offer | None = None
    invited: MemberId | None = None
    """With the status other-name: the name for which the code was made."""


def identity_of(carrier: Carrier, keys: ChainKeys) -> Identity:
    """Return the public half of a carrier's keys for one chain. Raises ConfigError."""
    stated = carrier.settings.endpoint
    endpoint = parse_endpoint(stated, where=f"{carrier.settings_file}: endpoint") if stated else ""
    govern = carrier.read_govern_public_key()
    return Identity(carrier.name, keys.node.public_key, keys.submit.public_key, govern, endpoint)


def _hash(use: str, value: object) -> bytes:
    # The same form as the protocol's tagged hashes, with tags that the protocol does not have.
    return sha256(f"ledgerd/invitation-{use}/1\0".encode() + encode(value)).digest()
