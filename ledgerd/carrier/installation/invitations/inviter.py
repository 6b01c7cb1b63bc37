"""The inviter's side. ``ledgerctl invite`` and the service that answers guests share one file for each invitation.

An invitation is claimed by the first keys that are presented with its code. It takes effect only when the inviter has
confirmed the fingerprint of the offer and every guest has accepted it.
"""

import hmac
import secrets
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Literal

import msgspec

from ledger.errors import BadSignature, ConfigError
from ledger.genesis import Genesis, Parameters
from ledger.storage.durable_files import locked
from ledgerd.base.http.certificates import read_certificate
from ledgerd.carrier.installation.directory import Carrier, Chain, ChainKeys
from ledgerd.carrier.installation.invitations.code import SECRET_BYTES, Code, pin_of
from ledgerd.carrier.installation.invitations.messages import (
    PEERS_MAX,
    Identity,
    Kind,
    Offer,
    Reply,
    Request,
    identity_of,
)
from ledgerd.carrier.installation.invitations.storage import PendingKeys, install_chain, read_state, write_state
from ledgerd.setup.founding import DEFAULT_PARAMETERS, make_genesis


class Guest(msgspec.Struct):
    """An invited carrier and its progress."""

    name: str
    secret: bytes
    identity: Identity | None = None
    has_accepted: bool = False
    is_contested: bool = False
    """Whether the code was also presented with other keys, which suggests that it was intercepted."""


class Invitation(msgspec.Struct, kw_only=True):
    """The inviter's record of an invitation."""

    id: str
    kind: Kind
    shared_name: str
    """The name of the shared chain; empty for a private one."""
    inviter: Identity
    guests: list[Guest]
    expires_ms: int
    keys: PendingKeys | None = None
    parameters: Parameters = DEFAULT_PARAMETERS
    members: list[str] = []
    offer: Offer | None = None
    is_confirmed: bool = False
    outcome: Literal["open", "complete", "declined"] = "open"
    chain: str = ""
    """The local name of the chain, once it exists."""

    @property
    def is_agreed(self) -> bool:
        """Whether the inviter and all guests have confirmed the fingerprint."""
        return self.is_confirmed and all(guest.has_accepted for guest in self.guests)

    def status(self, now_ms: int) -> Literal["open", "complete", "declined", "expired"]:
        """Return the status. What was agreed in time does not expire, because it may have taken effect in part."""
        is_expired = self.outcome == "open" and now_ms >= self.expires_ms and not self.is_agreed
        return "expired" if is_expired else self.outcome


class Inviter:
    """The invitations that one carrier has sent. All methods raise ConfigError or StoreError for unusable files."""

    def __init__(self, carrier: Carrier) -> None:
        self.carrier = carrier

    def invite_to_new_chain(
        self, names: Sequence[str], *, shared_name: str = "", expires_ms: int, parameters: Parameters
    ) -> Invitation:
        """Create an invitation to a private chain, or with ``shared_name`` to a new shared one."""
        keys = PendingKeys.generate()
        invitation = self._new("found" if shared_name else "private", shared_name, names, keys.load(), expires_ms)
        invitation.keys = keys
        invitation.parameters = parameters
        # Refuse an invalid name or parameter now, not when the last guest arrives.
        make_genesis(
            shared_name or "private", [invitation.inviter.as_founder()], genesis_time_ms=0, parameters=parameters
        )
        with locked(self.carrier.invitations_path):
            self._save(invitation)
        return invitation

    def invite_to_chain(self, name: str, chain: Chain, *, members: Sequence[str], expires_ms: int) -> Invitation:
        """Create an invitation to an existing shared chain, which has ``members`` now."""
        invitation = self._new("admit", chain.name, [name], ChainKeys.read(chain.path), expires_ms)
        invitation.chain = chain.name
        invitation.members = list(members)
        with locked(self.carrier.invitations_path):
            self._save(invitation)
        return invitation

    def code_of(self, invitation: Invitation, guest: Guest) -> Code:
        """Return the code for a guest."""
        certificate = read_certificate(self.carrier.tls_certificate, self.carrier.tls_key).first
        return Code(invitation.inviter.endpoint, pin_of(certificate), guest.secret)

    def find_open(self, names: Sequence[str], shared_name: str, now_ms: int) -> Invitation | None:
        """Return the open invitation of exactly these guests to this chain; None if there is none."""
        wanted = (sorted(names), shared_name, "open")
        for invitation in self._read_all():
            guests = sorted(guest.name for guest in invitation.guests)
            if (guests, invitation.shared_name, invitation.status(now_ms)) == wanted:
                return invitation
        return None

    def find(self, invitation_id: str) -> Invitation | None:
        """Return the invitation with an id; None if there is none."""
        return next((invitation for invitation in self._read_all() if invitation.id == invitation_id), None)

    def refresh(self, invitation: Invitation) -> Invitation:
        """Return the present state of an invitation."""
        with self._edit(invitation.id) as current:
            return current

    def confirm(self, invitation: Invitation, now_ms: int) -> Invitation:
        """Record that the fingerprint of the invitation's offer matched; an offer never changes."""
        with self._edit(invitation.id) as current:
            if current.status(now_ms) == "open" and invitation.offer is not None:
                current.is_confirmed = True
        return current

    def decline(self, invitation: Invitation) -> Invitation:
        """Cancel an invitation unless it is complete, so that its codes no longer work."""
        with self._edit(invitation.id) as current:
            if current.outcome == "open":
                current.outcome = "declined"
        return current

    def mark_proposed(self, invitation: Invitation) -> Invitation:
        """Complete an agreed admission, after the guest was proposed on the chain."""
        with self._edit(invitation.id) as current:
            if current.outcome == "open" and current.is_agreed:
                current.outcome = "complete"
        return current

    def answer(self, request: Request, now_ms: int) -> Reply:
        """Process a guest's request. Raises LedgerError for an invalid one, which changes nothing."""
        for stored in self._read_all():
            for index, guest in enumerate(stored.guests):
                if hmac.compare_digest(guest.secret, request.secret):
                    request.guest.check()
                    if not request.is_authentic():
                        raise BadSignature("invalid signature", where="signature")
                    with self._edit(stored.id) as invitation:
                        refusal = self._apply(invitation, invitation.guests[index], request, now_ms)
                    return refusal or Reply(invitation.status(now_ms), invitation.offer)
        return Reply("unknown")

    def _apply(self, invitation: Invitation, guest: Guest, request: Request, now_ms: int) -> Reply | None:
        """Change an invitation as a request says; return the reply if the request is refused."""
        status = invitation.status(now_ms)
        if guest.identity not in (None, request.guest):
            guest.is_contested = True
            return Reply("used")
        if status in {"declined", "expired"}:
            return Reply(status)
        if request.guest.name != guest.name:
            return Reply("other-name", invited=guest.name)
        if status == "complete":
            return None
        if request.answer == "accept" and invitation.offer is not None:
            guest.has_accepted = True
        elif request.answer == "decline" and not guest.has_accepted:
            invitation.outcome = "declined"
        if guest.identity is None:
            guest.identity = request.guest
            identities = [each.identity for each in invitation.guests if each.identity is not None]
            _check_distinct_keys([invitation.inviter, *identities])
            if len(identities) == len(invitation.guests):
                invitation.offer = self._make_offer(invitation, identities, now_ms)
        return None

    def _make_offer(self, invitation: Invitation, guests: list[Identity], now_ms: int) -> Offer:
        genesis: Genesis
        peers: list[str] = []
        if invitation.kind == "admit":
            chain = Chain(self.carrier, invitation.chain)
            genesis = chain.read_genesis()
            peers = [peer for peer in chain.read_settings().peers if peer.startswith("wss://")][:PEERS_MAX]
        else:
            founders = [party.as_founder() for party in (invitation.inviter, *guests)]
            name = invitation.shared_name or "-".join(sorted(founder.member_id for founder in founders))
            name = name.lstrip("-")[:64] or "private"
            genesis = make_genesis(name, founders, genesis_time_ms=now_ms, parameters=invitation.parameters)
        nonce = secrets.token_bytes(16)
        return Offer(
            kind=invitation.kind,
            nonce=nonce,
            inviter=invitation.inviter,
            guests=guests,
            genesis=genesis,
            members=invitation.members,
            peers=peers,
        )

    def _new(self, kind: Kind, shared_name: str, names: Sequence[str], keys: ChainKeys, expires_ms: int) -> Invitation:
        inviter = identity_of(self.carrier, keys)
        if not inviter.endpoint:
            hint = f"Ask the partner to invite you, or set endpoint and listen in {self.carrier.settings_file}"
            raise ConfigError("a carrier without an endpoint cannot send invitations", where="endpoint", hint=hint)
        guests = [Guest(name, secrets.token_bytes(SECRET_BYTES)) for name in names]
        return Invitation(
            id=secrets.token_hex(8),
            kind=kind,
            shared_name=shared_name,
            inviter=inviter,
            guests=guests,
            expires_ms=expires_ms,
        )

    @contextmanager
    def _edit(self, invitation_id: str) -> Iterator[Invitation]:
        """Yield an invitation to change, save it, and create its chain if everybody has agreed."""
        with locked(self.carrier.invitations_path):
            invitation = read_state(self._file(invitation_id), Invitation)
            # A crash may have come between the last confirmation and the chain.
            self._found_if_agreed(invitation)
            before = msgspec.json.encode(invitation)
            yield invitation
            if invitation.outcome == "declined":
                invitation.keys = None
            if msgspec.json.encode(invitation) != before:
                self._save(invitation)
            self._found_if_agreed(invitation)

    def _found_if_agreed(self, invitation: Invitation) -> None:
        if invitation.outcome == "open" and invitation.is_agreed and invitation.keys and invitation.offer:
            invitation.chain = install_chain(self.carrier, invitation.offer, invitation.keys.load()).name
            invitation.outcome = "complete"
            invitation.keys = None
            self._save(invitation)

    def _read_all(self) -> list[Invitation]:
        return [read_state(file, Invitation) for file in sorted(self.carrier.invitations_path.glob("sent-*.json"))]

    def _save(self, invitation: Invitation) -> None:
        write_state(self._file(invitation.id), invitation)

    def _file(self, invitation_id: str) -> Path:
        return self.carrier.invitations_path / f"sent-{invitation_id}.json"


def _check_distinct_keys(parties: Sequence[Identity]) -> None:
    keys = [key for party in parties for key in (party.node, party.submit, party.govern)]
    if len(set(keys)) != len(keys):
        raise ConfigError("the same key is used by two members or for two roles", where="guest")
