"""Finds the members that are in breach of a service level this month, or whose figures are in doubt."""

from collections.abc import Iterator

from ledgerd.doctor.answers import Answers
from ledgerd.doctor.findings import DoctorFinding, Level, warn
from ledgerd.setup.config.options import NodeConfig


def findings_of_levels(answers: Answers) -> Iterator[DoctorFinding]:
    """Yield a warning for each level and member, with the counts of the node that is furthest ahead."""
    nodes = sorted(answers.nodes, key=lambda node: node.status.final.height)
    breaches = {(breach.level, breach.member_id): breach for node in nodes for breach in node.breaches or ()}
    for breach in breaches.values():
        todo = f"Run ledgerctl level list for the counts. The member can run ledgerctl level why {breach.level}"
        yield warn("levels", "chain", breach.text, todo)
    # A node of an earlier release reports none, so the one that is furthest ahead may not know.
    for warning in next((node.level_warnings for node in reversed(nodes) if node.level_warnings), ()):
        todo = f"Ask {warning.member_id} to check that its platforms report quality, and that its country is set"
        yield warn(
            "levels", "chain", warning.text, f"Replace the level: {warning.command}" if warning.command else todo
        )


def findings_of_site(config: NodeConfig) -> Iterator[DoctorFinding]:
    """Yield the countries that a node which records calls has not been given."""
    if config.submit_key is None:
        return
    if not config.energy:
        what = "site_country is not set, so calls are recorded without energy and CO2e"
        yield warn("levels", "this machine", what, "Run ledgerctl energy country CODE, and restart the node")
    if not config.region:
        # Many platforms write only international numbers. The first national one causes a warning of its own.
        what = "region is not set, so only numbers in international format are recognised"
        yield DoctorFinding(Level.OK, "calls", "this machine", what)
