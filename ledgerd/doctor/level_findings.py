"""Finds the members that are in breach of a service level this month."""

from __future__ import annotations

from collections.abc import Iterator

from ledgerd.doctor.answers import Answers
from ledgerd.doctor.findings import DoctorFinding, warn


def findings_of_levels(answers: Answers) -> Iterator[DoctorFinding]:
    """Yield a warning for each level and member, with the counts of the node that is furthest ahead."""
    nodes = sorted(answers.nodes, key=lambda node: node.status.final.height)
    breaches = {(breach.level, breach.member_id): breach for node in nodes for breach in node.breaches or ()}
    for breach in breaches.values():
        todo = f"Run ledgerctl level list for the counts. The member can run ledgerctl level why {breach.level}"
        yield warn("levels", "chain", breach.text, todo)
