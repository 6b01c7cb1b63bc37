"""Finds the partners whose records stop or disagree, and the steps that are missing before calls are compared."""

from collections.abc import Iterator

from ledgerd.doctor.answers import Answers, NodeAnswers
from ledgerd.doctor.findings import DoctorFinding, good, warn


def findings_of_pairs(answers: Answers) -> Iterator[DoctorFinding]:
    """Yield the findings of each node that let the doctor's token see its pairs."""
    for node in answers.nodes:
        yield from _findings_of_node(node)


def _findings_of_node(node: NodeAnswers) -> Iterator[DoctorFinding]:
    # A trunk is a member's choice, so its absence is no fault.
    for suggestion in node.trunk_suggestions:
        yield good("pairs", node.name, f"{suggestion.text}. To compare these calls, run: {suggestion.command}")
    if node.pairs is None:
        return
    summary = node.pairs.summary
    if summary is None:
        yield warn("pairs", node.name, "the node is still pairing the calls since yesterday", "Run ledgerctl pairs")
        return
    for partner in summary.partners:
        is_ours = partner.member_id in node.trunk_partners
        for advice in partner.advice:
            todo = f"{advice.fix}: {advice.command}" if advice.command else advice.fix
            if advice.kind == "setup" and not is_ours:
                yield good("pairs", node.name, f"{advice.text}. {todo}")
            else:
                yield warn("pairs", node.name, advice.text, todo)
        if not partner.advice:
            counts = partner.counts
            others = counts.differing + counts.only_ours + counts.only_theirs
            what = f"calls with {partner.member_id} since yesterday: {counts.paired:,} alike, {others:,} not"
            yield good("pairs", node.name, what)
