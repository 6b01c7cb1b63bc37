"""Signs governance transactions with a member's key, and submits them to nodes.

Source: docs/operate/members.md.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from ledger.codec import Wire, encode
from ledger.crypto import PrivateKey, hash_of
from ledger.errors import ConfigError, LedgerError
from ledger.state.decision import KeySignature
from ledger.texts import Command, Text
from ledger.transaction import Kind, Transaction, make_transaction, tx_id_of
from ledgerd.base.runtime import clock
from ledgerd.governance.quorum import describe_missing_votes
from ledgerd.remote.api_client import ApiFault, Client

POLL_S: Final = 0.2
LAG_BLOCKS_MAX: Final = 4
"""A node with more unfinal blocks than this is stalled, rather than waiting for the last votes."""
LAG_WAIT_S: Final = 3.0
ENDED_STATES: Final = frozenset({"final", "expired", "void"})
TOKEN_REFUSED_STATUSES: Final = frozenset({401, 403})
"""HTTP statuses with which a node refuses the access token, so that another node may still accept the transaction."""


@dataclass(frozen=True, slots=True)
class TransactionProgress:
    """The state of a transaction, and the height of its block; None if no block contains it."""

    state: str
    height: int | None
    missing_votes: Text | None = None
    """If it is still waiting: a sentence on the producers whose votes are missing."""


class FinalityTimeout(LedgerError):
    """A transaction is stored, but was not final in time.

    Attributes:
        missing_votes: as in ``TransactionProgress``.
    """

    missing_votes: Text | None = None


class TransactionSubmitter:
    """Signs and submits transactions with a member's key.

    Attributes:
        clients: the nodes; the first that answers is used.
        role: the role that the key needs.
    """

    def __init__(
        self,
        clients: Sequence[Client],
        key: PrivateKey,
        *,
        chain_id: bytes | None = None,
        member_id: str | None = None,
        role: str = "govern",
    ) -> None:
        """chain_id, member_id: if not given, they are requested from a node when they are needed."""
        self.clients = list(clients)
        self.key = key
        self.role = role
        self._chain_id = chain_id
        self._member_id = member_id

    def get(self, path: str) -> Any:
        """Return the JSON at ``path`` from the first node that answers. Raises ApiFault."""
        return get_from_any(self.clients, path)

    @property
    def chain_id(self) -> bytes:
        """Return the chain id."""
        if self._chain_id is None:
            self._chain_id = bytes.fromhex(self.get("/v1/head")["chain_id"])
        return self._chain_id

    @property
    def member_id(self) -> str:
        """Return the id of the member that has this key. Raises ConfigError if the key lacks the role."""
        if self._member_id is None:
            key_id = self.key.key_id.hex()
            option = "--submit-key" if self.role == "submit" else "--governance-key"
            found = next((key for key in self.get("/v1/keys")["keys"] if key["key_id"] == key_id), None)
            if found is None:
                raise ConfigError(
                    "the key is not registered on this chain",
                    where=option,
                    expected=f"a member's {self.role} key",
                    actual=key_id,
                    hint=Text(
                        "Compare the output of ",
                        Command("ledgerctl key show FILE"),
                        " with ",
                        Command("ledgerctl key list"),
                    ),
                )
            if found["standing"] != "active" or self.role not in found["roles"]:
                raise ConfigError(
                    f"this key does not have the {self.role} role"
                    if found["standing"] == "active"
                    else "this key is not active",
                    where=option,
                    expected=f"an active {self.role} key of {found['member_id']}",
                    actual=f"{found['standing']}, {' and '.join(found['roles'])}",
                )
            self._member_id = str(found["member_id"])
        return self._member_id

    def sign(self, kind: Kind, payload: Wire, *, lifetime_ms: int) -> Transaction:
        """Return a signed transaction that is valid from now on for ``lifetime_ms``."""
        now_ms = clock.now_ms()
        return make_transaction(
            [encode(payload)],
            key=self.key,
            member_id=self.member_id,
            chain_id=self.chain_id,
            created_ms=now_ms,
            expires_ms=now_ms + lifetime_ms,
            kind=kind,
        )

    def sign_value(self, tag: str, value: Any) -> KeySignature:
        """Return the signature of ``H(tag, value)``."""
        return KeySignature(self.key.key_id, self.key.sign(hash_of(tag, value)))

    def submit(self, raw: bytes) -> Client:
        """Submit a transaction; return the node that stored it. Raises ApiFault."""
        return submit_to_any(self.clients, raw)

    def wait_until_final(self, client: Client, transaction: Transaction, *, timeout_s: float) -> TransactionProgress:
        """Wait until a transaction's state can no longer change, or the time limit is reached; return its progress."""
        return wait_until_final(client, tx_id_of(transaction.envelope).hex(), timeout_s=timeout_s)


def get_from_any(clients: Sequence[Client], path: str) -> Any:
    """Return the JSON at ``path`` from the first node that answers. Raises ApiFault."""
    fault: ApiFault | None = None
    for client in clients:
        try:
            return client.get(path)
        except ApiFault as error:
            if error.status and error.status < 500:
                raise
            fault = fault or error
    raise fault or ConfigError("a node URL is required", where="--node")


def submit_to_any(clients: Sequence[Client], raw: bytes) -> Client:
    """Submit a transaction to the first node that accepts it. Raises ApiFault."""
    return send_to_any(clients, lambda client: client.submit_transaction(raw))


def send_to_any(clients: Sequence[Client], submit: Callable[[Client], object]) -> Client:
    """Call ``submit`` with one node after the other until it succeeds; return that node.

    Raises ApiFault if a node refuses the transaction, or none answers.
    """
    fault: ApiFault | None = None
    for client in clients:
        try:
            submit(client)
        except ApiFault as error:
            # Other nodes would refuse the transaction for the same reason.
            if 400 <= error.status < 500 and error.status not in TOKEN_REFUSED_STATUSES:
                raise
            fault = fault or error
        else:
            return client
    raise fault or ConfigError("a node URL is required to submit the transaction", where="--node")


def wait_until_final(client: Client, tx_id: str, *, timeout_s: float) -> TransactionProgress:
    """Wait until a transaction's state can no longer change, or the time limit is reached; return its progress."""
    deadline = time.monotonic() + timeout_s
    while True:
        asked_s = time.monotonic()
        promise = client.get_when_final(f"/v1/transactions/{tx_id}", left_s=deadline - asked_s)["promise"]
        if promise["state"] in ENDED_STATES:
            return TransactionProgress(promise["state"], promise["height"])
        if time.monotonic() >= deadline:
            return TransactionProgress(promise["state"], promise["height"], describe_missing_votes(client))
        # This pauses only if the node did not hold the request.
        time.sleep(max(0.0, asked_s + POLL_S - time.monotonic()))


def wait_for_last_votes(client: Client, *, timeout_s: float = LAG_WAIT_S) -> None:
    """Wait briefly for transactions that may already be final on other nodes. Raises ApiFault.

    Nodes receive the deciding votes at slightly different times. Without this wait, a command that immediately follows
    a partner's could miss its result. Only a block with a child can be final elsewhere.
    """
    tips = client.get("/v1/head")
    deadline = time.monotonic() + timeout_s
    final = tips["final"]["height"]
    unfinal = tips["head"]["height"] - tips["final"]["height"]
    if not 2 <= unfinal <= LAG_BLOCKS_MAX:
        return
    sealed = client.get(f"/v1/light/headers?from={final + 1}&count={unfinal - 1}")["headers"]
    wanted = max((each["header"]["height"] for each in sealed if each["header"]["tx_count"]), default=final)
    while final < wanted and time.monotonic() < deadline:
        time.sleep(POLL_S / 4)
        final = client.get("/v1/head")["final"]["height"]


def not_final_error(progress: TransactionProgress, tx_id: str, expires: str) -> LedgerError:
    """Return the error for a transaction that was accepted but is not final; ``expires``: its expiry, as text."""
    if progress.state == "expired":
        return LedgerError(
            "the transaction expired, either because it was no longer valid or because no block was sealed",
            where=tx_id,
            hint=Text(
                "Run ",
                Command("ledgerctl status"),
                " to see what has changed, then sign the transaction again",
                otherwise="Reload the page to see what has changed, then try again",
            ),
        )
    error = FinalityTimeout(
        "timed out waiting for finality",
        where=tx_id,
        expected="status final",
        actual=progress.state,
        hint=Text(
            f"It can still be included until {expires}",
            Text(": see ", Command(f"ledgerctl show tx {tx_id}")),
            ". ",
            progress.missing_votes
            or Text(
                "Check the producers with ",
                Command("ledgerctl doctor"),
                otherwise="Ask the operator to check the producers",
            ),
        ),
    )
    error.missing_votes = progress.missing_votes
    return error
