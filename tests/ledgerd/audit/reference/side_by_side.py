"""Both implementations of what members do to the state, transaction by transaction."""

from typing import Any

from ledger.codec import decode
from ledger.errors import InvalidTransaction, UnusableTransaction
from ledger.genesis import Genesis, chain_id_of, genesis_to_json
from ledger.state.protocol_versions import TransactionContext, apply_non_record_payload, read_payload
from ledger.state.state import State, genesis_state
from ledger.transaction import Kind, Transaction, tx_id_of
from ledgerd.audit.reference.state import initial_state, read_genesis
from ledgerd.audit.reference.transactions import apply_transaction, check_transaction
from ledgerd.audit.reference.wire import Refused
from tests.ledgerd.audit.chains import make_payload


class SideBySide:
    """The state of one chain, twice.

    Attributes:
        state: as the first implementation has it.
        tx_id: of the last transaction.
    """

    def __init__(self, genesis: Genesis) -> None:
        self._genesis, self._chain_id = genesis, chain_id_of(genesis)
        self.state: State = genesis_state(genesis)
        self.tx_id = b""
        self._other = initial_state(read_genesis(genesis_to_json(genesis)))

    def apply(self, member: str, kind: Kind, payload: Any, now_ms: int) -> str:
        """Have both carry it out, and check that they come to one state; return the field at fault, if any."""
        raw = make_payload(self._genesis, kind, payload, now_ms=now_ms, member=member)
        transaction = decode(raw, Transaction)
        self.tx_id = tx_id_of(transaction.envelope)
        where = refused = ""
        try:
            read_payload(kind, transaction.items, self._chain_id, version=2)
            place = TransactionContext(member, self.tx_id, 1, now_ms, self._chain_id)
            self.state = apply_non_record_payload(self.state, kind, payload, place)
        except (InvalidTransaction, UnusableTransaction) as error:
            where = error.where
        try:
            checked = check_transaction(raw, self._other, self._chain_id, lambda _: None)
            apply_transaction(self._other, checked, 1, now_ms)
        except Refused as error:
            refused = error.where.removeprefix("items[0].")
        assert (refused, self._other.root) == (where, self.state.tree.root), payload
        return where
