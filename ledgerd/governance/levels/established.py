"""Decides whether a level that is met by its formula is also established.

A level of release 1.9 leaves out the records without quality and energy, so a member could meet it by measuring only
its best calls. The signed ``verdict`` must keep its formula, because 1.9 recomputes it. What people read comes from
here.

Source: docs/operate/service-levels.md, "Verdicts".
"""

import shlex
from collections.abc import Iterable
from typing import Final

from ledger.genesis import Genesis
from ledgerd.audit.chain.month_blocks import WINDOW_MS_MAX
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.schemas.levels import LevelResult, LevelResults, LevelWarning, MonthResults
from ledgerd.governance.levels.results import allowance_left, format_share, level_in
from ledgerd.governance.service_level import Level, format_limit, proposal_arguments, unmeasured_max_ppm

NOT_ESTABLISHED: Final = "not established"
OWN_EPOCH_SLOTS: Final = 120


class Judge:
    """Gives the verdicts that people read, for the levels of one month."""

    def __init__(self, genesis: Genesis, levels: Iterable[Level]) -> None:
        """levels: all that judge the month."""
        self._levels = list(levels)
        # Only the genesis tells a verifier that a carrier founded this chain for its own accounts.
        parameters = genesis.parameters
        has_own_parameters = (parameters.record_window_ms, parameters.epoch_slots) == (WINDOW_MS_MAX, OWN_EPOCH_SLOTS)
        self._owner = genesis.members[0].member_id if has_own_parameters and len(genesis.members) == 1 else None

    @classmethod
    def of_month(cls, genesis: Genesis, results: MonthResults) -> Judge:
        """Return the judge for results that have all of their month's levels."""
        return cls(genesis, map(level_in, results.levels))

    def verdict(self, level: LevelResults, result: LevelResult) -> str:
        """Return a member's verdict in words."""
        return NOT_ESTABLISHED if self.doubt(level, result) else result.verdict

    def doubt(self, level: LevelResults, result: LevelResult) -> LevelWarning | None:
        """Return why a level is not established for a member; None unless that is so."""
        calls = result.covered + result.unmeasured
        holds_with_unmeasured = allowance_left(level.max_ppm, calls, result.bad + result.unmeasured) >= 0
        if result.verdict != "met" or holds_with_unmeasured or result.member_id == self._owner:
            return None
        allowed_ppm = unmeasured_max_ppm(level_in(level), self._levels)
        if allowed_ppm is not None and allowance_left(allowed_ppm, calls, result.unmeasured) >= 0:
            return None
        vote = "no vote allows that" if allowed_ppm is None else f"the members allow {format_limit(allowed_ppm)}"
        text = (
            f"{level.name} is {NOT_ESTABLISHED} for {result.member_id}: it is met only because "
            f"{result.unmeasured:,} of {format_count(calls, 'call')} ({format_share(result.unmeasured, calls)}) "
            f"are left out as unmeasured, and {vote}"
        )
        command = "" if allowed_ppm is not None else replacing_command(level_in(level))
        return LevelWarning(level.name, result.member_id, text, command)

    def doubts(self, levels: Iterable[LevelResults]) -> list[LevelWarning]:
        """Return the doubts about all members."""
        return [doubt for level in levels for result in level.members if (doubt := self.doubt(level, result))]


def replacing_command(level: Level) -> str:
    """Return the command that proposes the same level without its exemption."""
    return shlex.join(["ledgerctl", "level", "propose", *proposal_arguments(level), "--governance-key", "FILE"])


def describe_doubt(doubt: LevelWarning) -> str:
    """Return a doubt with its remedy."""
    return f"{doubt.text}." + (f" To replace the level, run: {doubt.command}" if doubt.command else "")
