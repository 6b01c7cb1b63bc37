"""Runs the jobs of a parallel audit in this process."""

from typing import Self

from ledger.codec import decode, decode_noncanonical, encode
from ledger.genesis import Genesis
from ledgerd.audit.chain.prechecks import ChainUpdate, Prechecker, PrecheckResult, PrecheckTask
from ledgerd.audit.chain.read_ahead import Pool, PrecheckBatch
from tests.ledgerd.audit.chains import rules_of


class Inline(Pool):
    """A pool without processes, of one worker that holds two batches: answers go through the bytes that would be sent.

    It answers when it is waited for, and every seventh time that it is only asked: some batches are left to the audit.
    """

    made: Inline

    def __init__(self, genesis: Genesis) -> None:
        self.prechecker = Prechecker(genesis, lambda _terms: rules_of(genesis))
        self.told = self.asked = self.turn = 0
        self.held: list[tuple[PrecheckBatch, bytes]] = []
        Inline.made = self

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def start(self, count: int, updates: list[ChainUpdate]) -> None:
        self.updates = updates

    def check(self, task: PrecheckTask) -> PrecheckResult:
        return self.prechecker.check(task)

    @property
    def can_send(self) -> bool:
        return len(self.held) < 2

    def send(self, batch: PrecheckBatch) -> None:
        assert self.can_send
        self.held.append((batch, encode(batch.task(self.updates[self.told :]))))
        self.told = len(self.updates)

    def collect(self, *, wait: bool) -> None:
        assert self.held or not wait
        self.turn += 1
        if wait or (self.held and self.turn % 7 == 0):
            batch, task = self.held.pop(0)
            self.asked += 1
            batch.result = decode_noncanonical(encode(self.check(decode(task, PrecheckTask))), PrecheckResult)

    def close(self) -> None:
        pass
