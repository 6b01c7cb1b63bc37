"""The findings of the doctor: each is one line, with advice on what to do."""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum
from typing import Final


class Level(Enum):
    """How urgent a finding is: ``WARN`` can wait until morning, ``BAD`` cannot."""

    OK = "ok"
    WARN = "warn"
    BAD = "bad"


EXIT_STATUS: Final = {Level.OK: 0, Level.BAD: 1, Level.WARN: 3}


@dataclass(frozen=True, slots=True)
class DoctorFinding:
    """A result of a check.

    Attributes:
        check: one of ``CHECKS``.
        about: an address, a member, ``chain`` or ``this machine``.
        what: one sentence without a full stop.
        todo: what to do; empty if all is well.
    """

    level: Level
    check: str
    about: str
    what: str
    todo: str = ""


CHECKS: Final = {
    "files": "whether keys, settings and vaults in the carrier's directory are missing or damaged",
    "keys": "which keys and secrets in the carrier's directory are not encrypted",
    "answer": "whether each address responds, and whether it is a node or an agent",
    "certificate": "whether a TLS certificate expires soon",
    "chain": "whether all nodes are on the same chain, and whether it matches the genesis file",
    "proof": "the final block, verified from the genesis file alone",
    "disk": "free space, growth, days left, and how long a sync takes",
    "clock": "clock differences between the nodes and this machine",
    "links": "banned peers, full links and lost packets",
    "sync": "whether nodes that report being in sync are up to date",
    "finality": "time since the last final block",
    "delivery": "the age of the oldest acknowledged call that is not final or in its account",
    "votes": "which producers are not voting, and whether the next election would halt the chain",
    "slots": "which producers are missing slots",
    "signing": "whether each node can vote and produce blocks",
    "standby": "how far the standby is behind",
    "worker": "whether each worker is connected, and can read its topics",
    "jobs": "which background jobs are failing, such as updating the records table or reading agreed terms",
    "scrub": "when the disk was last verified, and any damage",
    "archive": "what is archived, and any archiving errors",
    "backfill": "which old blocks a node is still fetching, and why it waits",
    "peers": "missing peers, one-sided connections, and connections without TLS",
    "calls": "whether the phone numbers in calls can be parsed",
    "topic": "whether final records reach their Kafka topic",
    "versions": "whether nodes run different versions or rules, or uncompiled rules",
    "governance": "open votes, stalled voting set changes, ejected members, retiring keys",
    "levels": "which members are in breach of a service level this month",
    "pairs": "whether a partner's records of your calls stop or disagree; needs the private role",
    "allowance": "which members have used most of their daily allowance",
    "agent": "backlog, oldest waiting CDR, dead letters, free space, watched files",
    "mail": "whether the mail server accepts connections and messages",
    "routing": "partners without trunks, and calls waiting for a chain or an agreement",
    "token": "which access tokens expire soon",
    "books": "whether the books match their checkpoints, and time stamps succeed",
    "billing": "whether every received call is in an account, and trunks that match no call",
}
"""All checks, in the order of the report. Causes of many faults, such as a full disk, come first."""


def good(check: str, about: str, what: str) -> DoctorFinding:
    """Return a finding that all is well."""
    return DoctorFinding(Level.OK, check, about, what)


def warn(check: str, about: str, what: str, todo: str) -> DoctorFinding:
    """Return a finding that can wait until morning."""
    return DoctorFinding(Level.WARN, check, about, what, todo)


def bad(check: str, about: str, what: str, todo: str) -> DoctorFinding:
    """Return an urgent finding."""
    return DoctorFinding(Level.BAD, check, about, what, todo)


def worst_level(findings: Iterable[DoctorFinding]) -> Level:
    """Return the most urgent level of some findings."""
    levels = {finding.level for finding in findings}
    return next((level for level in (Level.BAD, Level.WARN) if level in levels), Level.OK)


def sort_findings(findings: Iterable[DoctorFinding]) -> list[DoctorFinding]:
    """Return findings in the order of the checks."""
    order = list(CHECKS)
    return sorted(findings, key=lambda finding: order.index(finding.check))


def duration_text(time_ms: int) -> str:
    """Return a duration as text: in ms if it is below ten seconds, else in its two largest units."""
    if abs(time_ms) < 10_000:
        return f"{time_ms} ms"
    seconds = time_ms // 1000
    parts = []
    for unit, unit_s in (("d", 86_400), ("h", 3_600), ("min", 60), ("s", 1)):
        count, seconds = divmod(seconds, unit_s)
        if count:
            parts.append(f"{count} {unit}")
    return " ".join(parts[:2])


def megabytes_text(octets: int) -> str:
    """Return a number of bytes in MB, the unit of daily allowances."""
    return f"{octets / 1_000_000:,.1f} MB"
