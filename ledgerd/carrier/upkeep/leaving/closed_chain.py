"""Opens the files of a chain whose services have stopped, without signing or connecting to anyone.

Source: docs/operate/leaving.md, "Close the chain".
"""

import asyncio
import shutil
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import msgspec

from ledger.codec import decode
from ledger.crypto import PrivateKey
from ledger.errors import ConfigError, StoreLocked
from ledger.genesis import Genesis
from ledger.storage.durable_files import is_directory, is_present
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import KeySpace, space_range
from ledger.transaction import Transaction, tx_id_of
from ledgerd.agent.building.pending_documents import PendingDocuments
from ledgerd.agent.dead_letters.queue import DeadLetterQueue
from ledgerd.agent.delivery.outbox import Outbox
from ledgerd.agent.spool.spool import Spool
from ledgerd.agent.spool_processor import align_spool_with_outbox
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.runtime.keyfile import Token, new_token, read_key, read_secret
from ledgerd.base.runtime.spool_files import spool_id
from ledgerd.carrier.billing.legs.call_database import FILE_NAME
from ledgerd.carrier.service.account_api.database_socket import temporary_copy
from ledgerd.carrier.settlement.statements.shared_accounts import SharedAccounts
from ledgerd.client.default_tokens import use_default_tokens
from ledgerd.governance.governance import TransactionSubmitter
from ledgerd.node.api.app import make_app
from ledgerd.node.api.context import ApiParts
from ledgerd.node.api.token_for_reading import require_token_for_reading
from ledgerd.node.programs.ledgerd import open_archive, read_genesis, serve_app
from ledgerd.node.service.node import Node
from ledgerd.records.partners.partner_references import PartnerReferences
from ledgerd.records.vault.call_destinations import find_destinations, parse_query
from ledgerd.records.vault.packed_transactions import read_packed
from ledgerd.records.vault.private_parts import PrivateView
from ledgerd.records.vault.vault import Vault
from ledgerd.remote import Client
from ledgerd.setup.config.options import Address, NodeConfig

RETRY_S: Final = 0.2
OUTBOX_BATCH: Final = 100


@dataclass(frozen=True, slots=True)
class AgentFiles:
    """Where an agent keeps its data, and how it recognises partners."""

    spool: Path
    vault: Path
    linking: PartnerReferences


@dataclass(frozen=True, slots=True)
class ChainFiles:
    """Where a carrier keeps everything about one chain.

    Attributes:
        node: names genesis, data directory, node key, submit key and member secret.
        release_s: how long its services may take to stop by themselves once the chain is marked as closed.
    """

    node: NodeConfig
    settlement: Path
    agents: Sequence[AgentFiles]
    release_s: float = 0.0


@dataclass(frozen=True, slots=True)
class ClosedChain:
    """A chain as this carrier has it.

    Attributes:
        node: has the blocks and the state; it is not running.
        settlement: works on a temporary copy of the settlement folder, which is ``folder``.
        agents: say where calls went.
        left_behind: a sentence on each kind of CDR that has no record.
    """

    node: Node
    submit_key: PrivateKey
    settlement: SharedAccounts
    partners: Sequence[str]
    folder: Path
    vaults: Sequence[Vault]
    agents: Sequence[Client]
    left_behind: Sequence[str]

    def unfinal_transactions(self) -> Iterator[Transaction]:
        """Yield this member's transactions that its node or its agents still have, in a fixed order, each once."""
        store = self.node.store
        seen = set[bytes]()
        pending = (store.body(key[1:]) for key, _ in store.scan(*space_range(KeySpace.PENDING)))
        for source in (pending, *map(_outbox_transactions, self.vaults), *map(_packed_transactions, self.vaults)):
            for transaction in (decode(raw, Transaction) for raw in source if raw is not None):
                tx_id = tx_id_of(transaction.envelope)
                is_final = store.get(KeySpace.LOCATION.value + tx_id) is not None
                if transaction.envelope.member_id == self.settlement.member_id and not is_final and tx_id not in seen:
                    seen.add(tx_id)
                    yield transaction

    def private_view(self, record_key: bytes) -> PrivateView | None:
        """Return the private fields of a record from the first vault that has it."""
        return next(filter(None, (vault.private_view(record_key) for vault in self.vaults)), None)


def _packed_transactions(vault: Vault) -> Iterator[bytes]:
    return (packed.raw for packed in read_packed(vault) or ())


def _outbox_transactions(vault: Vault) -> Iterator[bytes]:
    outbox = Outbox(vault)
    number = 0
    while entries := outbox.load(number, OUTBOX_BATCH):
        yield from outbox.signed_bytes([entry.number for entry in entries])
        number = entries[-1].number


class _StoppedAgent(Client):
    """Answers the settlement service's questions about calls from a vault, in place of its agent."""

    def __init__(self, vault: Vault, linking: PartnerReferences) -> None:
        super().__init__()
        self._vault = vault
        self._linking = linking

    def post(self, path: str, body: bytes, *, content_type: str = "") -> Any:  # noqa: ARG002 - there is one question
        """Return where some calls went."""
        return msgspec.to_builtins(find_destinations(self._vault, self._linking, parse_query(body)))


@contextmanager
def open_closed_chain(files: ChainFiles) -> Iterator[ClosedChain]:
    """Lock and open a chain's store, spools and vaults. Raises LedgerError, e.g. if one of them is in use."""
    config = files.node
    assert config.submit_key is not None
    assert config.member_secret is not None
    submit_key = read_key(config.submit_key, is_dev=True)
    secret = read_secret(config.member_secret)
    deadline_s = time.monotonic() + files.release_s
    with ExitStack() as stack:
        while True:
            try:
                with ExitStack() as attempt:
                    store = attempt.enter_context(closing(LevelStore(config.data, create=False)))
                    vaults, left_behind = _open_vaults(attempt, files, secret)
                    stack.push(attempt.pop_all())
                    break
            except StoreLocked as error:
                if time.monotonic() >= deadline_s:
                    raise StoreLocked.from_error(error, hint="Stop that process, then retry") from None
                time.sleep(RETRY_S)
        token, listed = new_token("closing", ["read"])
        node, url = stack.enter_context(_serving_node(config, read_genesis(config), store, listed))
        stack.enter_context(use_default_tokens({url: token}))
        member, partners = _members_of(node, submit_key)
        folder = Path(stack.enter_context(TemporaryDirectory(prefix="ledgerd-closing-")))
        _copy_settlement(files.settlement, folder)
        signer = TransactionSubmitter([Client(url)], submit_key, member_id=member)
        settlement = SharedAccounts(signer, signer, folder, secret)
        for partner in partners:
            settlement.update_reference_keys_with(partner)
        links = tuple(settlement.key_store.read_reference_keys())
        linking = {agent.vault: replace(agent.linking, links=links) for agent in files.agents}
        agents = [_StoppedAgent(one, linking.get(one.directory, PartnerReferences((), links))) for one in vaults]
        yield ClosedChain(
            node=node,
            submit_key=submit_key,
            settlement=settlement,
            partners=partners,
            folder=folder,
            vaults=vaults,
            agents=agents,
            left_behind=left_behind,
        )


def _open_vaults(stack: ExitStack, files: ChainFiles, secret: bytes) -> tuple[list[Vault], list[str]]:
    """Open the vaults of the agents and the node; also return a sentence on each kind of CDR that has no record."""
    paths = dict.fromkeys([*(agent.vault for agent in files.agents), files.node.data / "vault"])
    vaults = {path: stack.enter_context(closing(Vault(path, secret))) for path in paths if is_directory(path)}
    left_behind = []
    for agent in files.agents:
        if agent.vault not in vaults:
            raise ConfigError("the agent's vault does not exist", where=str(agent.vault))
        vault = vaults[agent.vault]
        spool = stack.enter_context(closing(Spool(agent.spool, reserve_bytes=0)))
        align_spool_with_outbox(spool, Outbox(vault), spool_id(agent.spool))
        if spool.backlog:
            what = f"the agent has not processed {format_count(spool.backlog, 'CDR')} yet"
            raise ConfigError(what, where=str(agent.spool), hint="Run the agent and its node for a minute, then retry")
        with closing(DeadLetterQueue(agent.spool)) as letters:
            counts = {"dead letter": len(letters), "partial CDR": PendingDocuments(vault).count}
        left_behind += [
            f"{agent.spool}: {format_count(count, kind)} not recorded. Send these CDRs to the successor chain"
            for kind, count in counts.items()
            if count
        ]
    return list(vaults.values()), left_behind


def _members_of(node: Node, submit_key: PrivateKey) -> tuple[str, list[str]]:
    """Return this member and the others. Raises ConfigError if there are none."""
    state = node.engine.final.chain.state
    key = state.keys.get(submit_key.key_id)
    if key is None or key.member_id not in state.members:
        raise ConfigError("the key is not registered on this chain", where="--submit-key", actual=submit_key.key_id)
    others = sorted(set(state.members) - {key.member_id})
    if not others:
        raise ConfigError("a chain without other members cannot be closed", actual=key.member_id)
    return key.member_id, others


def _copy_settlement(source: Path, target: Path) -> None:
    for name in ("keys", "links"):
        if is_present(source / name):
            shutil.copy(source / name, target)
    if is_directory(source / "letters"):
        shutil.copytree(source / "letters", target / "letters")
    if is_present(source / FILE_NAME):
        with temporary_copy(source) as copy:
            shutil.move(copy, target / FILE_NAME)


@contextmanager
def _serving_node(config: NodeConfig, genesis: Genesis, store: LevelStore, token: Token) -> Iterator[tuple[Node, str]]:
    """Serve the API of a node that is never started, on loopback; yield the node and the address."""
    assert config.key is not None
    key = read_key(config.key, is_dev=True)
    loop = asyncio.new_event_loop()
    stack = AsyncExitStack()

    async def serve() -> tuple[Node, str]:
        node = Node(genesis, store, key=key, is_joining=True, is_observer=True, archive=open_archive(config))
        app = require_token_for_reading(make_app(node, ApiParts([token])))
        # No background work: nobody searches records or looks at statistics here.
        app.cleanup_ctx.clear()
        return node, f"http://{await serve_app(stack, app, Address('127.0.0.1', 0), '--api')}"

    thread = threading.Thread(target=loop.run_forever, name="api", daemon=True)
    thread.start()
    try:
        yield asyncio.run_coroutine_threadsafe(serve(), loop).result()
    finally:
        for cleanup in (stack.aclose(), loop.shutdown_default_executor()):
            asyncio.run_coroutine_threadsafe(cleanup, loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
