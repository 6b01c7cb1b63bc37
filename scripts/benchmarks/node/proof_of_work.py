"""The same job by proof of work: miners check the same transactions and seal a block a second, each on the others'."""

import multiprocessing
import os
import time
from collections.abc import Iterator, Sequence
from hashlib import sha256
from multiprocessing.connection import Connection, wait
from typing import Final, NamedTuple

import msgspec

from ledger.genesis import Genesis, chain_id_of
from ledger.state.rule_set_cache import RuleSetCache
from ledger.state.state import genesis_state
from ledger.state.validation import check_transaction

BLOCK_S: Final = 1.0
"""As long as a slot of the ledger."""
RETARGET_BLOCKS: Final = 4
CHANGE_MAX: Final = 4
"""The difficulty becomes at most so many times as high, or as low, at once."""
HASHES_MAX: Final = 2**256
FIRST_HASHES: Final = 50_000
"""Hashes for a block at the beginning, on average."""
STRIDE: Final = 2_000
"""Hashes between two looks at what others found."""


class Block(msgspec.Struct, frozen=True):
    """A block of the chain that miners make.

    Attributes:
        hashes: to find it took so many, on average: its difficulty.
        first, last: it has the transactions from the one to the other.
    """

    height: int
    parent: bytes
    time_ms: int
    hashes: int
    first: int
    last: int
    nonce: int

    @property
    def block_id(self) -> bytes:
        """Return SHA-256, twice."""
        return sha256(sha256(msgspec.msgpack.encode(self)).digest()).digest()

    @property
    def is_proved(self) -> bool:
        """Tell whether the work was done."""
        return int.from_bytes(self.block_id) < HASHES_MAX // self.hashes


class Mined(NamedTuple):
    """What came of it."""

    transactions: int
    blocks: int
    cpu_s: float
    """Of all miners."""


def next_hashes(blocks: Sequence[Block]) -> int:
    """Return the difficulty of the next block: as blocks came too fast or too slowly since it last changed."""
    last = blocks[-1]
    if last.height % RETARGET_BLOCKS or len(blocks) <= RETARGET_BLOCKS:
        return last.hashes
    took_ms = max(1, last.time_ms - blocks[-1 - RETARGET_BLOCKS].time_ms)
    wanted_ms = round(1000 * BLOCK_S * RETARGET_BLOCKS)
    right = last.hashes * wanted_ms // took_ms
    return min(max(right, last.hashes // CHANGE_MAX, 1), last.hashes * CHANGE_MAX)


def mine(genesis: Genesis, raws: list[bytes], *, miners: int, per_s: float, seconds: float) -> Mined:
    """Have ``miners`` seal the transactions of ``raws``, of which ``per_s`` come in every second."""
    context = multiprocessing.get_context("spawn")
    links, processes = [], []
    for _ in range(miners):
        link, other = context.Pipe()
        process = context.Process(target=_mine, args=(other, genesis, raws, per_s))
        process.start()
        other.close()
        links.append(link)
        processes.append(process)
    for link in links:
        link.recv()
    for link in links:
        link.send(time.time_ns() // 1_000_000)
    _pass_on(links, time.monotonic() + seconds)
    done = [link.recv() for link in links]
    for process in processes:
        process.join()
    return Mined(min(last for last, _, _ in done), done[0][1], sum(cpu_s for _, _, cpu_s in done))


def _pass_on(links: list[Connection], until: float) -> None:
    """Hand every block that one finds to the others, then tell them to end."""
    while (left_s := until - time.monotonic()) > 0:
        for link in wait(links, left_s):
            found = link.recv()  # type: ignore[union-attr]
            for other in links:
                if other is not link:
                    other.send(found)
    for link in links:
        link.send(None)
    for link in links:
        while link.recv() is not None:
            pass


def _mine(link: Connection, genesis: Genesis, raws: list[bytes], transactions_per_s: float) -> None:
    """Be one miner: look for the next block until somebody finds it, check what others found."""
    state, chain_id = genesis_state(genesis), chain_id_of(genesis)
    rules = RuleSetCache().rules_of(state)
    link.send("ready")
    start_ms = link.recv()
    blocks = [Block(0, b"", start_ms, FIRST_HASHES, 0, 0, 0)]
    used_s, checked, nonce = time.process_time(), 0, os.getpid() << 40

    def check(last: int) -> None:
        nonlocal checked
        for raw in raws[checked:last]:
            check_transaction(raw, chain_id=chain_id, key_of=state.keys.get, rules=rules)
        checked = max(checked, last)

    while True:
        while link.poll():
            block = link.recv()
            if block is None:
                link.send(None)
                link.send((blocks[-1].last, blocks[-1].height, time.process_time() - used_s))
                return
            tip = blocks[-1]
            if block.parent == tip.block_id and block.is_proved and block.hashes == next_hashes(blocks):
                check(block.last)
                blocks.append(block)
        tip, now_ms = blocks[-1], time.time_ns() // 1_000_000
        waiting = min(len(raws), int((now_ms - start_ms) / 1000 * transactions_per_s))
        check(waiting)
        work = Block(tip.height + 1, tip.block_id, now_ms, next_hashes(blocks), tip.last, waiting, 0)
        found = next((block for block in _tries(work, nonce) if block.is_proved), None)
        nonce += STRIDE
        if found is not None:
            blocks.append(found)
            link.send(found)


def _tries(work: Block, nonce: int) -> Iterator[Block]:
    """Yield the block with one nonce after the other."""
    return (msgspec.structs.replace(work, nonce=nonce + number) for number in range(STRIDE))
