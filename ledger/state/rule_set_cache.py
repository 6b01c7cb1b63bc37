"""Compiles the rules in force for each state of a chain, and caches them.

Source: docs/spec/protocol.md, "Decisions".
"""

from collections import OrderedDict
from collections.abc import Sequence
from typing import Final, Literal

import msgspec

from ledger.cdr import CallRecord
from ledger.codec import Version, Wire
from ledger.compiled import why_uncompiled
from ledger.errors import ConfigError, ProgramTooOld
from ledger.genesis import VERSION_NEWEST, RuleSetPin
from ledger.rules.ruleset import RuleSet
from ledger.state.state import State
from ledger.state_entries import WrittenRules
from ledger.util.caches import drop_oldest

KEPT_MAX: Final = 8
"""Most compiled rule sets in the cache: those of parallel branches, and of the last changes."""


class RuleInputs(Wire, frozen=True):
    """The parts of a state that determine the rules."""

    rules: RuleSetPin
    carbon_basis: Literal["lifecycle", "direct"]
    version: Version
    """The version of the protocol that the chain is at."""
    written: WrittenRules = msgspec.field(default_factory=list)


def rule_inputs_of(state: State) -> RuleInputs:
    """Return the parts of ``state`` that determine the rules for the next block."""
    return RuleInputs(state.rules, state.parameters.carbon_basis, state.protocol.version, list(state.written))


def compile_rules(terms: RuleInputs) -> RuleSet:
    """Return the compiled rules. Raises ConfigError if this release does not support one of them."""
    return RuleSet(terms.rules, carbon_basis=terms.carbon_basis, version=terms.version, written=terms.written)


class NoRules:
    """A rule set that accepts every record, for transactions whose rules are not known yet."""

    rule_set_id = b""

    def __init__(self, version: int) -> None:
        self.version = version
        self.view_checks = None if why_uncompiled() else ()

    def check_record(self, _record: CallRecord) -> None:
        """Return None, because every record passes."""

    def are_all_valid(self, _records: Sequence[CallRecord]) -> bool:
        """Return True, because every record passes."""
        return True


class RuleSetCache:
    """Finds the rules in force at a state of the chain. Each set of rules is compiled only once.

    newest: the latest version of the protocol that the program knows.

    Attributes:
        common_checks: a rule set with only the checks that are the same for all chains.
    """

    def __init__(self, newest: int = VERSION_NEWEST) -> None:
        self._newest = newest
        self.common_checks = NoRules(newest)
        self._compiled: OrderedDict[tuple[bytes, str, int], RuleSet] = OrderedDict()
        self._last: tuple[State, RuleSet] | tuple[None, None] = None, None
        """The last result, which is needed for all transactions between two blocks."""

    def rules_of(self, state: State) -> RuleSet:
        """Return the compiled rules for the block that follows the one with ``state``.

        Raises ProgramTooOld if this release does not support one of them.
        """
        if state is self._last[0]:
            return self._last[1]
        protocol = state.protocol
        key = (state.rule_set, state.parameters.carbon_basis, protocol.version)
        found = self._compiled.get(key)
        if found is None:
            found = self._compile(state)
            self._compiled[key] = found
            drop_oldest(self._compiled, KEPT_MAX)
        self._last = state, found
        return found

    def check_version(self, version: int, height: int) -> None:
        """Raise ProgramTooOld for a protocol version that this program does not know.

        height: that of the block in which the chain changed to this version.
        """
        if version > self._newest:
            raise ProgramTooOld(
                "the chain uses a protocol version that this release does not support",
                where=f"height {height}",
                expected=f"version {self._newest}" if self._newest == 1 else f"version 1 to {self._newest}",
                actual=f"version {version}",
                hint=(
                    f"Install a ledgerd release that supports version {version}, and start it on the same "
                    "data directory"
                ),
            )

    def _compile(self, state: State) -> RuleSet:
        protocol = state.protocol
        self.check_version(protocol.version, protocol.height)
        try:
            rules = compile_rules(rule_inputs_of(state))
            rules.run_conformance_vectors()
        except ConfigError as error:
            if not protocol.decisions:
                # The rules are still those of genesis, so either the genesis file is wrong or the program is too old.
                raise
            raise ProgramTooOld.from_error(
                error,
                what=f"the chain uses rules that this release does not support: {error.what}",
                where=f"height {protocol.height}: {error.where}",
                hint="Install the latest ledgerd release, and start it on the same data directory",
            ) from None
        return rules
