"""Counts the blocks of an audit, and notes the decisions among them, so that months can be judged as a node does."""

from collections.abc import Iterable

from ledger.block import Header, SealedHeader
from ledger.codec import decode
from ledger.errors import ConfigError, LedgerError
from ledger.genesis import Genesis, rule_set_id_of
from ledger.state.transition import block_time_ms
from ledger.state_entries import WrittenRule
from ledger.util.time_units import DAY_MS
from ledgerd.audit.chain.month_blocks import WINDOW_MS_MAX, MonthBounds
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.governance.decision_changes import ChainRules
from ledgerd.governance.levels.counting_loop import Conditions
from ledgerd.governance.levels.level_history import Vote, levels_at_end, vote_in
from ledgerd.governance.levels.results import AdoptedLevel, CountedRange, MonthLevels
from ledgerd.governance.levels.tally import BlockCounter, month_of
from ledgerd.governance.service_level import levels_in


class AuditCounter:
    """Gets each block before the audit has checked it. Its results hold only if the audit then passes.

    Attributes:
        last: the header of the last counted block.
        read_error: the first block that could not be counted.
    """

    def __init__(
        self, genesis: Genesis, counted: Iterable[Conditions], to_height: int | None, stated: ChainRules | None = None
    ) -> None:
        """stated: a node's present rules, if the audit does not begin at the genesis. They are checked when used."""
        self.blocks = BlockCounter(counted)
        self.to_height = to_height
        self.votes: list[Vote] = []
        self.last: Header | None = None
        self.read_error: LedgerError | None = None
        self.genesis = genesis
        self._stated = stated
        self._rule_sets: dict[str, bytes] = {}
        """The rules in force at the beginning of each month that has a block."""

    @property
    def height(self) -> int:
        """Return the height of the last counted block."""
        return self.last.height if self.last else 0

    @property
    def time_ms(self) -> int:
        """Return the time of the last counted block."""
        return block_time_ms(self.genesis, self.last.slot if self.last else 0)

    def add(self, block: RawBlock) -> None:
        """Count a block, unless it is after ``to_height``."""
        if self.to_height is not None and block.height > self.to_height:
            return
        # The audit says best what is wrong with a block.
        try:
            self.last = decode(block.sealed, SealedHeader).header
            self._rule_sets.setdefault(month_of(self.time_ms // DAY_MS), self.last.rule_set)
            self.blocks.add(block)
            if vote := vote_in(block, self.genesis):
                self.votes.append(vote)
        except LedgerError as error:
            self.read_error = self.read_error or error

    def levels_of(self, month: str) -> MonthLevels:
        """Return the levels that judge a month. Raises ConfigError if the counted blocks cannot show them."""
        if self._stated is None:
            return levels_at_end(self.votes, month)
        voted = levels_at_end(self.votes, month)
        if voted.vote_height is None:
            voted = MonthLevels([AdoptedLevel(level) for level in levels_in(self.written_at_end(month))])
        # The level may have been adopted before the first block that was read.
        return MonthLevels([AdoptedLevel(adopted.level) for adopted in voted.levels])

    def written_at_end(self, month: str) -> list[WrittenRule]:
        """Return the stated rules. Raises ConfigError unless a header shows that they applied at a month's end."""
        assert self._stated is not None
        later = [rule_set for each, rule_set in self._rule_sets.items() if each > month]
        rule_set = later[0] if later else self.last and self.last.rule_set
        if rule_set != rule_set_id_of(self._stated.pin, self._stated.written):
            hint = "Omit --month-only to read the chain's decisions"
            raise ConfigError("the chain's rules have changed since that month", where="--month-only", hint=hint)
        return self._stated.written

    def range_of(self, month: str) -> CountedRange:
        """Return how far a month has been counted."""
        windows_ms = [vote.decision.parameters.record_window_ms for vote in self.votes if vote.decision.parameters]
        first_window_ms = WINDOW_MS_MAX if self._stated else self.genesis.parameters.record_window_ms
        bounds = MonthBounds(self.genesis, month, None, [first_window_ms, *windows_ms][-1])
        is_closed = self.last is not None and bounds.is_closed_by(self.last)
        return CountedRange(month, self.height, self.time_ms, is_closed=is_closed)
