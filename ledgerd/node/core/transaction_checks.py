"""Checks transactions by the current rules.

The compiled rules hold Python's lock, but check the largest transaction in 3 ms. A large one that needs the uncompiled
rules, such as one of streaming sessions, may take a third of a second. It is checked in steps, so that it does not
delay blocks and votes.

Source: docs/develop/architecture.md, "Life of a record".
"""

from dataclasses import dataclass
from typing import Final

from ledger.errors import LedgerError
from ledger.genesis import Genesis, chain_id_of
from ledger.state.rule_set_cache import RuleSetCache
from ledger.state.state import State, genesis_state
from ledger.state.validation import (
    CheckedTransaction,
    CheckSteps,
    KeyOf,
    Rules,
    check_in_steps,
    check_transaction,
    finish_steps,
)

BYTES_MIN: Final = 32 * 1024
"""Shorter transactions are checked in one step."""
STARTED_MAX: Final = 8
"""Maximum number of unfinished checks: those at the front of the queues, and those that others have overtaken."""


@dataclass(slots=True)
class _StartedCheck:
    """A check that is done in steps."""

    raw: bytes
    rules: Rules
    steps: CheckSteps
    outcome: CheckedTransaction | LedgerError | None = None

    def advance(self) -> bool:
        """Do the next step; return whether the outcome is known."""
        if self.outcome is None:
            try:
                next(self.steps)
            except StopIteration as finished:
                self.outcome = finished.value
            except LedgerError as error:
                self.outcome = error
        return self.outcome is not None

    def finish(self) -> CheckedTransaction:
        if isinstance(self.outcome, LedgerError):
            raise self.outcome
        return self.outcome or finish_steps(self.steps)


class TransactionChecks:
    """Checks whether transactions of one chain are valid by themselves, regardless of the block that will contain them.

    Attributes:
        rulebook: the compiled rules of each state.
    """

    def __init__(self, genesis: Genesis) -> None:
        """Raises ConfigError if this release does not support the rules of ``genesis``."""
        self.rulebook = RuleSetCache()
        self.rulebook.rules_of(genesis_state(genesis))
        self._chain_id = chain_id_of(genesis)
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
            return started.finish()
        return check_transaction(raw, chain_id=self._chain_id, key_of=key_of, rules=rules)

    def advance_check(self, raw: bytes, key_of: KeyOf, state: State) -> bool:
        """Do one step of a large transaction's check; return whether ``check`` now has the result at once."""
        rules = self.rulebook.rules_of(state)
        started = self._started.get(id(raw))
        if started is None or started.rules is not rules:
            steps = check_in_steps(raw, chain_id=self._chain_id, key_of=key_of, rules=rules)
            started = self._started[id(raw)] = _StartedCheck(raw, rules, steps)
            if len(self._started) > STARTED_MAX:
                # The oldest was refused unchecked, or is delayed by urgent ones.
                del self._started[next(iter(self._started))]
        return started.advance()
