"""Checks transactions by the current rules, on several cores.

For keys that sign often, precomputed tables speed up the verification of their signatures.

Source: docs/develop/architecture.md, "Life of a record".
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

from ledger.genesis import Genesis, chain_id_of
from ledger.rules.record_checks_in_c import start_workers
from ledger.signatures import SignatureVerifier
from ledger.state.rule_set_cache import RuleSetCache
from ledger.state.state import State, genesis_state
from ledger.state.validation import (
    CheckedTransaction,
    KeyOf,
    Rules,
    RunningCheck,
    begin_check,
    check_together,
    check_transaction,
)
from ledgerd.base.runtime.threads import run_in_thread
from ledgerd.base.runtime.ticks import poll_until

WORKERS_MAX: Final = 4
"""More workers are useless: the remaining work is done on one core, and takes longer."""
BYTES_MIN: Final = 32 * 1024
"""Shorter transactions are checked faster than a worker starts."""
STARTED_MAX: Final = 48
"""Maximum number of checks that are started before it is their turn. The result of a large one takes about 85 KB."""
PREPARE_S: Final = 1.0
"""Interval at which the table of one frequent key is computed, which takes 3 % of a core."""


class _StartedCheck(NamedTuple):
    """A check that was started before it was the transaction's turn."""

    raw: bytes
    rules: Rules
    result: RunningCheck | None


class TransactionChecks:
    """Checks whether transactions of one chain are valid by themselves, regardless of the block that will contain them.

    Attributes:
        rulebook: the compiled rules of each state.
        signatures: verifies signatures.
    """

    def __init__(self, genesis: Genesis) -> None:
        """Raises ConfigError if this release does not support the rules of ``genesis``."""
        self.rulebook = RuleSetCache()
        self.rulebook.rules_of(genesis_state(genesis))
        self.signatures = SignatureVerifier()
        self._chain_id = chain_id_of(genesis)
        # One core is left for the other work.
        others = min(len(os.sched_getaffinity(0)) - 1, WORKERS_MAX)
        self._has_workers = others > 0 and start_workers(others) > 0
        self._started: dict[int, _StartedCheck] = {}
        """By the ``id`` of the encoded transaction, which is unique as long as the object is held here."""

    def check(self, raw: bytes, key_of: KeyOf, state: State | None) -> CheckedTransaction:
        """Check an encoded transaction by the rules of ``state``, regardless of the block that will contain it.

        state: None if the rules are not known yet: then only the checks are made that hold by all rules.
        Raises the same errors as ``ledger.state.validation.check_transaction``.
        """
        rules: Rules = self.rulebook.common_checks if state is None else self.rulebook.rules_of(state)
        started = self._started.pop(id(raw), None)
        if started is not None and started.rules is rules:
            result = started.result and started.result.finish()
            if result is not None:
                return result.verified(self.signatures.is_valid)
        return check_transaction(
            raw, chain_id=self._chain_id, key_of=key_of, rules=rules, is_valid=self.signatures.is_valid
        )

    def check_together(self, raws: Sequence[bytes], key_of: KeyOf, state: State) -> Sequence[CheckedTransaction | None]:
        """Check several short transactions at once; return a ``CheckedTransaction`` for each valid one, else None.

        None stands for an invalid or unusual transaction, which ``check`` then has to check.
        """
        return check_together(
            raws,
            chain_id=self._chain_id,
            key_of=key_of,
            rules=self.rulebook.rules_of(state),
            are_valid=self.signatures.are_valid,
        )

    def start_checks(self, raws: Sequence[bytes], key_of: KeyOf, state: State) -> None:
        """Start checks of the next large transactions on other cores."""
        if not self._has_workers:
            return
        rules = self.rulebook.rules_of(state)
        for raw in raws:
            if id(raw) not in self._started:
                running = begin_check(raw, chain_id=self._chain_id, key_of=key_of, rules=rules)
                self._started[id(raw)] = _StartedCheck(raw, rules, running)
        # The oldest were refused unchecked, or are delayed by urgent ones.
        for oldest in [*self._started][:-STARTED_MAX]:
            del self._started[oldest]

    async def prepare_key_tables(self) -> None:
        """Until cancelled, compute tables for frequent keys, with which their signatures are verified faster."""
        while True:
            await poll_until(self.signatures.key_for_next_table, PREPARE_S)
            public_key = self.signatures.key_for_next_table()
            if public_key is not None:
                await run_in_thread(partial(self.signatures.make_table, public_key))
