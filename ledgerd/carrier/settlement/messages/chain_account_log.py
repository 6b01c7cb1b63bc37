"""The log of accounts with other members of a chain, which carries their encrypted messages and both signatures.

Source: docs/settle/partners.md, "Agree with a partner".
"""

import secrets
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from ledger.codec import decode, encode
from ledger.errors import ArchiveUnavailable, ConfigError, EncodingError, LedgerError
from ledger.readable_json import from_readable
from ledger.state.agreements import EncryptedMessage, pair_of
from ledger.state.statements import StatementDigest
from ledger.state_entries import (
    AgreementEntry,
    MailboxEntry,
    PeriodStatementDigests,
    StatementEntry,
)
from ledger.storage.durable_files import replace_file
from ledger.texts import Command, Setting, Text
from ledger.transaction import Kind, tx_id_of
from ledger.util.time_units import HOUR_MS
from ledgerd.carrier.billing.link_keys import lock_directory
from ledgerd.carrier.billing.member_client import MemberClient, create_folder
from ledgerd.carrier.settlement.messages.correspondence import (
    Correspondence,
    MessageSorter,
    ReceivedMessage,
)
from ledgerd.carrier.settlement.messages.encrypted_messages import (
    MessageContents,
    decrypt_message,
    make_message,
    recover_message_key,
)
from ledgerd.carrier.settlement.messages.key_store import KeyStore
from ledgerd.governance.governance import FinalityTimeout, TransactionSubmitter, not_final_error
from ledgerd.remote.api_client import ApiFault

LIFETIME_MS: Final = HOUR_MS
"""Time after which a transaction that is in no block expires."""
TIMEOUT_S: Final = 120
"""Time to wait until a transaction is final."""
NOT_FOUND: Final = 404


class ChainAccountLog(MemberClient):
    """The messages and transactions between one member and the others, read and sent through a node."""

    key_store: KeyStore
    """Also has the private keys for messages and agreements."""

    def __init__(
        self, signer: TransactionSubmitter, submit_signer: TransactionSubmitter, folder: Path, member_secret: bytes
    ) -> None:
        """signer: signs agreements, for which it needs the governance key. Raises ConfigError, StoreDamaged."""
        super().__init__(signer, submit_signer, folder, member_secret)
        self._letters = folder / "letters"
        create_folder(self._letters)
        self.key_store = KeyStore(folder, member_secret)
        self._sorter = MessageSorter(signer.member_id)
        self._listed: dict[str, list[dict[str, Any]]] = {}
        """This member's entries in the node's paged lists, by path. They are final, so only new ones are requested."""
        self._decrypted: dict[str, MessageContents] = {}

    def partners(self) -> set[str]:
        """Return the members that have sent a message to this member, or received one from it."""
        names = {one[side] for one in self.read_pages() for side in ("sender", "addressee")}
        return names - {self.member_id}

    def check_member(self, partner: str) -> None:
        """Raise ConfigError if ``partner`` is this member itself, or not a member of the chain."""
        names = sorted(each["member_id"] for each in self.signer.get("/v1/members")["members"])
        if partner not in names or partner == self.member_id:
            expected = ", ".join(name for name in names if name != self.member_id)
            raise ConfigError(
                "no such partner", where=Setting("partner", option="MEMBER"), expected=expected, actual=partner
            )

    def correspondence(self, partner: str) -> Correspondence:
        """Return the decrypted messages between this member and a partner that are in final blocks."""
        messages = dict[bytes, ReceivedMessage]()
        unread = 0
        for row in self.read_pages():
            if partner not in (row["sender"], row["addressee"]):
                continue
            contents = self._decrypt(row["tx_id"], row["sender"])
            if contents is None:
                unread += 1
                continue
            message = ReceivedMessage(row["sender"], row["height"], contents, row.get("time_ms") or 0)
            messages[bytes.fromhex(row["tx_id"])] = message
        return self._sorter.sort(partner, messages, unread)

    def agreement_with(self, partner: str) -> AgreementEntry | None:
        """Return the last agreement with a member from the chain, None if there was never one."""
        entry: AgreementEntry | None = self.state_entry(
            "/".join(("agreement", *pair_of(self.member_id, partner))), AgreementEntry
        )
        return entry

    def statements_with(self, partner: str) -> list[PeriodStatementDigests]:
        """Return the periods for which this member or the partner recorded statements on the chain."""
        key = "/".join(("statement", *pair_of(self.member_id, partner)))
        entry: StatementEntry | None = self.state_entry(key, StatementEntry)
        return [] if entry is None else entry.periods

    def update_reference_keys_with(self, partner: str) -> AgreementEntry | None:
        """Update the partner-reference keys from the last agreement with a member, and return this agreement.

        Returns None if there was never an agreement with this member.
        """
        entry = self.agreement_with(partner)
        if entry is not None:
            self.key_store.update_reference_keys(self.member_id, partner, entry, self.signer.chain_id)
        return entry

    def send_messages(self, partner: str, contents: Sequence[MessageContents]) -> list[bytes]:
        """Send messages in order, and return their ids once they are final."""
        return self.send_encrypted(partner, self.require_mailbox_key(partner), contents)

    def send_before_step(self, partner: str, contents: Sequence[MessageContents]) -> list[bytes]:
        """Send the messages that must be final before a statement or a step of a dispute is signed."""
        try:
            return self.send_messages(partner, contents)
        except FinalityTimeout as error:
            # The messages can still be included, but nothing then takes the step that they announce.
            hint = Text(
                "Nothing has been signed yet, and this will not complete by itself. When the chain runs again, ",
                Text(Command("repeat this command"), otherwise="try again"),
                Text(". ", error.missing_votes) if error.missing_votes else "",
            )
            raise FinalityTimeout.from_error(error, hint=hint) from None

    def submit_statement(self, payload: StatementDigest) -> None:
        """Record the digest of a statement on the chain."""
        self.submit_transaction(self.submit_signer, Kind.STATEMENT, payload)

    def message_key(self, letter: EncryptedMessage, sender: str) -> bytes:
        """Return the key that decrypts a message which we sent or received.

        sender: name of the member that sent the message. Raises ConfigError if we no longer have the private mailbox
        key to which the message belongs.
        """
        for key in self.key_store.mailboxes:
            if key.public_key in (letter.sender_key, letter.addressee_key):
                return recover_message_key(letter, key, chain_id=self.signer.chain_id, sender=sender)
        raise ConfigError("cannot be decrypted because the mailbox key is missing", where=f"message from {sender}")

    def forget_lists(self) -> None:
        """Request all messages again next time: a node that joined later does not list the earlier ones."""
        self._listed = {}

    def read_pages(self, path: str = "/v1/letters", name: str = "letters") -> list[dict[str, Any]]:
        """Return this member's entries in a paged list of the node: messages, or steps of disputes."""
        entries = self._listed.get(path, [])
        is_more = True
        while is_more:
            first = entries[-1]["height"] + 1 if entries else 0
            try:
                answer = self.signer.get(f"{path}?member_id={self.member_id}&from={first}")
            except ApiFault as error:
                if str(error.problem.get("type", "")).endswith(f":{ArchiveUnavailable.code}"):
                    # The node is fetching earlier blocks, whose entries it may not have listed before.
                    self.forget_lists()
                raise
            # Other threads may be using the list.
            entries = [*entries, *(row for row in answer[name] if row["height"] >= first)]
            is_more = answer["is_more"]
        self._listed[path] = entries
        return entries

    def mailbox_key_of(self, member_id: str) -> bytes | None:
        """Return the public key with which messages to a member are encrypted, None if it has published none."""
        entry: MailboxEntry | None = self.state_entry(f"mailbox/{member_id}", MailboxEntry)
        return None if entry is None else entry.public_key

    def require_mailbox_key(self, partner: str) -> bytes:
        """Return the public key for encrypting messages to a member. Raises ConfigError if it has none."""
        if (public_key := self.mailbox_key_of(partner)) is None:
            hint = Text(
                "Ask the member to enable offers on its Agreements page",
                Text(", or to run ", Command("ledgerctl agreement mailbox")),
            )
            raise ConfigError("this member has no mailbox yet", where=partner, hint=hint)
        return public_key

    def send_encrypted(self, partner: str, address: bytes, contents: Sequence[MessageContents]) -> list[bytes]:
        """Send messages in order, and return their ids once they are final. address: the partner's public key."""
        mailbox = self.key_store.mailboxes[-1]
        pair = (self.member_id, partner)
        sent = list[bytes]()
        for number, each in enumerate(contents, 1):
            letter = make_message(
                each, own=mailbox, other=address, chain_id=self.signer.chain_id, pair=pair, salt=secrets.token_bytes(32)
            )
            # Blocks contain messages in the order in which they were submitted: wait only for the last one.
            sent.append(
                self.submit_transaction(self.submit_signer, Kind.LETTER, letter, is_awaited=number == len(contents))
            )
        return sent

    def submit_transaction(
        self, signer: TransactionSubmitter, kind: Kind, payload: Any, *, is_awaited: bool = True
    ) -> bytes:
        """Sign and submit a transaction, and return its id. is_awaited: wait until it is final."""
        transaction = signer.sign(kind, payload, lifetime_ms=LIFETIME_MS)
        client = signer.submit(encode(transaction))
        if is_awaited:
            followed = signer.wait_until_final(client, transaction, timeout_s=TIMEOUT_S)
            if followed.state != "final":
                raise not_final_error(followed, tx_id_of(transaction.envelope).hex(), "an hour from now")
        return tx_id_of(transaction.envelope)

    def state_entry(self, key: str, kind: Any) -> Any:
        """Return an entry of the chain's final state, None if there is none."""
        try:
            value = self.signer.get(f"/v1/state?key={key}")["value"]
        except ApiFault as error:
            if error.status != NOT_FOUND:
                raise
            # No block is final yet, and the genesis file has no such entries.
            return None
        return None if value is None else from_readable(value, kind)

    def _decrypt(self, tx_id: str, sender: str) -> MessageContents | None:
        """Return the contents of a message; None if it cannot be read. Raises ApiFault."""
        if tx_id not in self._decrypted:
            letter = self._download_message(tx_id)
            try:
                self._decrypted[tx_id] = decrypt_message(letter.sealed, self.message_key(letter, sender))
            except LedgerError:
                return None
        return self._decrypted[tx_id]

    def _download_message(self, tx_id: str) -> EncryptedMessage:
        """Return an encrypted message from our folder; download and store it if it is missing or damaged there."""
        path = self._letters / tx_id
        with suppress(FileNotFoundError, EncodingError):
            return decode(path.read_bytes(), EncryptedMessage)
        letter = from_readable(self.signer.get(f"/v1/transactions/{tx_id}")["payload"], EncryptedMessage)
        # Commands and threads of the service may download the same new message.
        with lock_directory(self._letters):
            replace_file(path, encode(letter))
        return letter
