"""What a member costs a node that sends it nothing of use, as fast as it can: by kind, in percent of a core."""

import asyncio
import contextlib
import itertools
import os
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

from harness.local_processes import LocalNode
from harness.synthetic_records import Traffic, generate_records

from benchmarks.report import Figure
from benchmarks.rigs.processes import cpu_s, pid_of, running_cluster
from benchmarks.scale import scaled
from ledger.block import (
    EMPTY_TOTALS,
    Block,
    BodyItem,
    Header,
    SealedHeader,
    Vote,
    block_id_of,
    body_root,
    vote_digest,
)
from ledger.codec import ZERO32, encode
from ledger.genesis import Role, chain_id_of, rule_set_id_of
from ledger.state.state import genesis_state
from ledger.transaction import make_transaction, tx_id_of
from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.setup.cluster import Cluster
from p2p.messages import Announce, GetHeaders, GetTransactions, Message, PeerAddress, Peers, Transactions, Votes
from p2p.transport import Transport, TransportConfig

SETTLE_S = scaled(12.0, 0.05)
"""A peer may cost a second at once; after this, only its share counts."""
MEASURE_S = scaled(20.0, 0.1)
NEW_NODES_FOR_EACH = scaled(True, False)
WAITING_BYTES = 4 * 1024 * 1024
"""What the bad peer keeps under way."""
BLOCK_IDS = scaled(40_000, 400)
RECORDS = scaled(500, 5)
TARGET_PERCENT = 60.0
"""Answers may take half a core."""


class BadPeer:
    """The last member's key, in the wrong hands."""

    def __init__(self, cluster: Cluster, victim: LocalNode) -> None:
        self._genesis, self._place, self._victim = cluster.genesis, cluster.nodes[-1], victim
        self._key = read_key(self._place.home / "node.pem", is_dev=False)
        self._records = generate_records(Traffic(5, now_ms() - 3 * HOUR_MS))
        self._final = self._transaction(now_ms())
        victim.client.submit_transaction(self._final[1])

    def is_ready(self) -> bool:
        """Tell whether there is something final to be said again."""
        answer = self._victim.client.get(f"/v1/transactions/{self._final[0].hex()}")
        return bool(answer["promise"]["state"] == "final")

    def kinds(self) -> dict[str, Callable[[], Iterator[Message | None]]]:
        """Return what it sends, by what that is."""
        tx_id, raw = self._final
        return {
            f"old blocks that name {BLOCK_IDS:,} final transactions each": self._blocks,
            "ids of final transactions": lambda: itertools.repeat(Announce([tx_id] * 4_000)),
            f"final transactions of {RECORDS} records": lambda: itertools.repeat(Transactions([raw])),
            f"transactions of {RECORDS} records that have expired": self._expired,
            "votes for old blocks": self._votes,
            "the same 256 headers asked for": lambda: itertools.repeat(GetHeaders(1, 256)),
            "the same transaction asked for": lambda: itertools.repeat(GetTransactions([tx_id])),
            "pings": lambda: itertools.repeat(None),
            "addresses": lambda: itertools.repeat(Peers([PeerAddress(self._key.key_id, "ws://127.0.0.1:1")] * 64)),
        }

    def _transaction(self, created_ms: int) -> tuple[bytes, bytes]:
        transaction = make_transaction(
            [encode(record) for record in itertools.islice(self._records, RECORDS)],
            key=read_key(self._place.home / "submit.pem", is_dev=False),
            member_id=self._place.member_id,
            chain_id=chain_id_of(self._genesis),
            created_ms=created_ms,
            expires_ms=created_ms + HOUR_MS // 2,
        )
        return tx_id_of(transaction.envelope), encode(transaction)

    def _blocks(self) -> Iterator[Message]:
        body = [BodyItem(self._final[0], b"")] * BLOCK_IDS
        root, chain_id = body_root(body), chain_id_of(self._genesis)
        for _ in itertools.count():
            header = Header(
                1, chain_id, 1, 1, chain_id, self._key.key_id, rule_set_id_of(self._genesis.rules), len(body), root,
                EMPTY_TOTALS, os.urandom(32), ZERO32, ZERO32,
            )  # fmt: skip
            yield Block(SealedHeader(header, self._key.sign(block_id_of(header)), None), body)

    def _expired(self) -> Iterator[Message]:
        made = [Transactions([self._transaction(now_ms() - HOUR_MS)[1]]) for _ in range(100)]
        return itertools.cycle(made)

    def _votes(self) -> Iterator[Message]:
        chain_id = chain_id_of(self._genesis)
        link = (0, chain_id, 1, bytes.fromhex(self._victim.client.get("/v1/blocks/1")["block_id"]))
        vote = Vote(*link, self._key.key_id, self._key.sign(vote_digest(chain_id, *link)))
        return itertools.repeat(Votes([vote] * 256))

    @contextlib.asynccontextmanager
    async def sending(self, messages: Iterator[Message | None]) -> AsyncIterator[None]:
        """Send without end meanwhile; whoever ends the connection is dialled again."""
        state = genesis_state(self._genesis)
        transport = Transport(
            TransportConfig((f"ws://{self._victim.place.listen}",)),
            key=self._key,
            chain_id=chain_id_of(self._genesis),
            node_key=lambda key_id: state.key_with_role(key_id, Role.NODE),
            on_message=lambda _peer, _message, _octets: None,
            on_peer_up=lambda _peer: None,
            on_peer_down=lambda _peer, _reason: None,
        )
        await transport.start()
        task = asyncio.create_task(self._send(transport, messages))
        try:
            yield
        finally:
            task.cancel()
            await transport.stop()

    @staticmethod
    async def _send(transport: Transport, messages: Iterator[Message | None]) -> None:
        while True:
            for connection in list(transport._connections.values()):  # noqa: SLF001 - it is misused on purpose
                while (
                    connection.queue.size < WAITING_BYTES
                    and len(connection.queue) < 1_000
                    and not connection.end.done()
                ):
                    message = next(messages)
                    if message is None:
                        with contextlib.suppress(ConnectionError):
                            await connection.ws.ping()
                        break
                    transport.send(connection.peer.key_id, message)
            await asyncio.sleep(0.002)


def run() -> list[Figure]:
    """Measure one kind after the other, each with nodes of its own: what a peer did before is remembered."""
    figures = []
    kinds: list[str | None] = [None]
    shares: dict[str | None, float] = {}
    while kinds:
        with (
            tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory,
            running_cluster(Path(directory), 4) as (cluster, nodes),
        ):
            peer = BadPeer(cluster, nodes[0])
            while not peer.is_ready():
                time.sleep(0.1)
            # Its own node is not needed: whoever has the key may be anywhere.
            nodes[-1].kill()
            while kinds:
                kind = kinds.pop(0)
                if kind is None:
                    kinds = list(peer.kinds())
                shares[kind] = asyncio.run(_share(peer, kind, nodes[0]))
                if NEW_NODES_FOR_EACH:
                    break
            nodes[-1].start()
            nodes[-1].wait_ready()
    idle = shares.pop(None)
    for kind, share in shares.items():
        assert kind is not None
        figures.append(Figure("", f"a member that sends {kind}", share - idle, "%"))
    most = max(figures, key=lambda figure: figure.value)
    return [
        Figure(
            "bad_peer_cpu_percent",
            "a member that sends nothing of use, of a core",
            most.value,
            "%",
            target=TARGET_PERCENT,
            at_most=True,
            note=f"{most.label}; without it the node takes {idle:.1f} %",
        ),
        *figures,
    ]


async def _share(peer: BadPeer, kind: str | None, victim: LocalNode) -> float:
    """Return what the victim takes of a core."""
    messages = iter(()) if kind is None else peer.kinds()[kind]()
    async with peer.sending(messages) if kind is not None else contextlib.nullcontext():
        await asyncio.sleep(SETTLE_S if kind is not None else 2)
        began_s, before_s = time.monotonic(), cpu_s(pid_of(victim))
        await asyncio.sleep(MEASURE_S)
        return 100 * (cpu_s(pid_of(victim)) - before_s) / (time.monotonic() - began_s)
