"""Finds the votes that await the members whose nodes were examined."""

from collections.abc import Iterator

from ledgerd.doctor.answers import Answers
from ledgerd.doctor.findings import DoctorFinding, duration_text, warn


def findings_of_votes(answers: Answers) -> Iterator[DoctorFinding]:
    """Yield a warning for each such vote and member."""
    for member_id, node in {node.status.member_id: node for node in answers.nodes}.items():
        for vote in node.votes or ():
            if member_id not in vote.awaits:
                continue
            left = duration_text(max(0, vote.lapses_ms - node.status.now_ms))
            what = f"awaits the approval of {member_id}, and lapses in {left}: {'; '.join(vote.changes)}"
            short_id = vote.vote_id[:8]
            todo = f"Review it with ledgerctl proposals. To approve it, run ledgerctl approve {short_id}"
            if vote.kind == "decision":
                todo += f"; to decline it, ledgerctl upgrade withdraw {short_id}"
            yield warn("governance", f"{vote.kind} {short_id}", what, todo)
