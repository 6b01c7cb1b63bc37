"""Shows from the closers' archives that a chain of more than two has ended, so that nothing more is billed on it.

Source: docs/operate/leaving.md, "A larger chain".
"""

from collections.abc import Collection, Sequence
from pathlib import Path

from consensus.votes import quorum_of
from ledger.errors import ConfigError, InvalidProof
from ledgerd.carrier.upkeep.leaving.closed_chain import ClosedChain
from ledgerd.carrier.upkeep.leaving.verification import ClosingReport, verify_closing_archive, voting_members


def closers_needed(voting_sets: Sequence[Sequence[str]], closers: Collection[str]) -> int:
    """Return how many more producers must close until the others are no quorum, in each of the voting sets."""
    needed = 0
    for voters in voting_sets:
        remaining = sum(member not in closers for member in voters)
        needed = max(needed, remaining - quorum_of(len(voters)) + 1)
    return needed


def check_chain_has_ended(chain: ClosedChain, archives: Sequence[Path]) -> ClosingReport | None:
    """Return the longest of other members' archives; None if our copy is as long. Raises LedgerError."""
    final = chain.node.engine.final
    reports = [_read_archive(chain, path) for path in archives]
    longer = [report for report in reports if report.final_height > final.height]
    longest = max(longer, key=lambda report: report.final_height, default=None)
    voting_sets = voting_members(final.chain.state) if longest is None else longest.voting_sets
    closers = {chain.settlement.member_id, *(report.closed_by for report in reports)}
    if len(chain.partners) > 1 and (needed := closers_needed(voting_sets, closers)):
        remaining = sorted({member for voters in voting_sets for member in voters} - closers)
        raise ConfigError(
            f"the chain may still be running: the remaining producers ({', '.join(remaining)}) are a quorum",
            hint=f"Ask {needed} more of them to close it, and specify each one's archive with --archive",
        )
    return longest


def _read_archive(chain: ClosedChain, path: Path) -> ClosingReport:
    try:
        with path.open("rb") as file:
            report = verify_closing_archive(file, name=str(path), trust=lambda _: chain.node.genesis)
    except OSError as error:
        raise ConfigError(f"cannot read the file: {error.strerror}", where=str(path)) from None
    except InvalidProof as error:
        raise InvalidProof(f"invalid archive for this chain: {error.summary()}", where=str(path)) from None
    engine = chain.node.engine
    if 0 < report.final_height <= engine.final.height and engine.block_id_at(report.final_height) != bytes.fromhex(
        report.final_id
    ):
        raise InvalidProof("the archive's final block differs from yours", where=str(path))
    return report
