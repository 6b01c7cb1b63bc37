"""The guest's side of an invitation: presents new public keys, checks the offer, and creates the chain."""

from collections.abc import Callable
from hashlib import sha256
from typing import Final

import msgspec

from ledger.errors import ConfigError, LedgerError, PeerError
from ledger.genesis import PRODUCERS_MAX, check_genesis
from ledger.storage.durable_files import is_present, locked
from ledger.texts import Command, Text
from ledgerd.carrier.installation.directory import Carrier, Chain
from ledgerd.carrier.installation.endpoint import parse_endpoint
from ledgerd.carrier.installation.invitations.code import Code
from ledgerd.carrier.installation.invitations.connection import ask_inviter
from ledgerd.carrier.installation.invitations.messages import Answer, Identity, Offer, Reply, Request, identity_of
from ledgerd.carrier.installation.invitations.storage import (
    PendingKeys,
    install_chain,
    private_chain_with,
    read_state,
    write_state,
)
from ledgerd.setup.founding import make_genesis

_REFUSALS: Final = {
    "unknown": ("the inviter does not recognise this invitation code", "Ask for a new code"),
    "expired": ("the invitation has expired", "Ask for a new code"),
    "declined": ("the invitation was declined or cancelled", "Ask for a new code"),
    "used": (
        "this invitation code has already been used with other keys",
        ("The code may have been intercepted. Phone the inviter, tell them not to confirm it, and ask for a new code"),
    ),
}


class _Progress(msgspec.Struct):
    identity: Identity
    keys: PendingKeys | None
    offer: Offer | None = None
    has_accepted: bool = False
    chain: str = ""


class Joiner:
    """One carrier's progress with one invitation code. It continues wherever an earlier attempt stopped."""

    def __init__(self, carrier: Carrier, code: Code, ask: Callable[[Code, Request], Reply] = ask_inviter) -> None:
        """Create the keys for the chain, unless an earlier attempt has. Raises ConfigError."""
        self._carrier = carrier
        self._code = code
        self._ask = ask
        self._file = carrier.invitations_path / f"received-{sha256(code.to_text().encode()).hexdigest()[:16]}.json"
        with locked(carrier.invitations_path):
            if not is_present(self._file):
                keys = PendingKeys.generate()
                write_state(self._file, _Progress(identity_of(carrier, keys.load()), keys))
            self._progress = read_state(self._file, _Progress)

    @property
    def offer(self) -> Offer | None:
        """The checked offer; None until the inviter has made it."""
        return self._progress.offer

    @property
    def has_accepted(self) -> bool:
        """Whether this carrier has confirmed the fingerprint."""
        return self._progress.has_accepted

    @property
    def chain(self) -> Chain | None:
        """The chain; None until the invitation is complete."""
        return Chain(self._carrier, self._progress.chain) if self._progress.chain else None

    def poll(self) -> None:
        """Exchange one request with the inviter. Raises InviterUnreachable, and PeerError or ConfigError for good."""
        progress = self._progress
        if progress.keys is None:
            return
        reply = self._send("accept" if progress.has_accepted else "none")
        if reply.status in _REFUSALS:
            what, hint = _REFUSALS[reply.status]
            raise ConfigError(what, hint=hint)
        if reply.status == "other-name":
            hint = f"Ask the inviter for a new code for {self._carrier.name}"
            raise ConfigError(f"the invitation is for {reply.invited}, but you are {self._carrier.name}", hint=hint)
        if progress.offer is None and reply.offer is not None:
            check_offer(reply.offer, progress.identity, self._code)
            self._check_no_private_chain(reply.offer)
            progress.offer = reply.offer
            self._save()
        if reply.offer != progress.offer:
            raise PeerError("the inviter has changed its offer", where=self._code.endpoint, hint="Ask for a new code")
        if reply.status == "complete" and progress.has_accepted and progress.offer is not None:
            progress.chain = install_chain(self._carrier, progress.offer, progress.keys.load()).name
            progress.keys = None
            self._save()

    def accept(self) -> None:
        """Record that the fingerprint matched; the next ``poll`` tells the inviter. Raises ConfigError."""
        assert self._progress.offer is not None
        self._check_no_private_chain(self._progress.offer)
        self._progress.has_accepted = True
        self._save()

    def decline(self) -> None:
        """Delete the keys and tell the inviter. Raises PeerError if only the keys were deleted."""
        self._file.unlink(missing_ok=True)
        self._send("decline")

    def _send(self, answer: Answer) -> Reply:
        assert self._progress.keys is not None
        key = self._progress.keys.load().node
        return self._ask(self._code, Request.signed(self._code.secret, self._progress.identity, answer, key))

    def _check_no_private_chain(self, offer: Offer) -> None:
        if offer.kind == "private" and (existing := private_chain_with(self._carrier, offer.inviter.name)):
            raise ConfigError(
                f"you already have a private chain with {offer.inviter.name}",
                where=str(existing.path),
                hint=Text("To replace it, close it first", Text(" with ", Command("ledgerctl close"))),
            )

    def _save(self) -> None:
        with locked(self._carrier.invitations_path):
            write_state(self._file, self._progress)


def check_offer(offer: Offer, guest: Identity, code: Code) -> None:
    """Raise PeerError unless an offer has this guest's keys and, for a new chain, gives all founders equal rights."""
    try:
        check_genesis(offer.genesis)
        for party in (offer.inviter, *offer.guests):
            party.check()
        for peer in offer.peers:
            parse_endpoint(peer, where="peers")
        problem = _problem_of(offer, guest, code)
    except LedgerError as error:
        problem = error.sentence()
    if problem:
        raise PeerError("the inviter's offer is invalid", where=code.endpoint, actual=problem)


def _problem_of(offer: Offer, guest: Identity, code: Code) -> str:
    if guest not in offer.guests:
        return "it does not contain your keys"
    if offer.inviter.endpoint != code.endpoint:
        return "the inviter's endpoint differs from the one in the code"
    if offer.kind == "admit":
        return ""
    if offer.members or offer.peers or (offer.kind == "private" and len(offer.guests) != 1):
        return "it contains unexpected members"
    genesis = offer.genesis
    founders = [party.as_founder() for party in (offer.inviter, *offer.guests)]
    fair = make_genesis(genesis.name, founders, genesis_time_ms=0, parameters=genesis.parameters)
    has_seats = genesis.parameters.producer_count >= min(len(founders), PRODUCERS_MAX)
    if (genesis.members, genesis.delegations) != (fair.members, fair.delegations) or not has_seats:
        return "its genesis file lists different members, or gives them unequal rights"
    return ""
