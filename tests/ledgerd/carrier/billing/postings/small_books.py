"""Builds small books by hand. We are carrier 0, and the partner is 1."""

from ledgerd.carrier.billing.postings.books import (
    Basis,
    BilledStatement,
    Books,
    CallGroup,
    ClaimedCall,
    Ruling,
    Sums,
)
from ledgerd.carrier.billing.postings.entries import Cause, make_entry
from ledgerd.carrier.billing.postings.posting import draft_statement

CALLS, LATE, CORRECTION, RATE, RECOUNT, DISPUTE, NOTE = Cause
CLOSED, OPEN = (100, 102), (103, 105)
MEMBERS, RECORDS, DISPUTE_ID = ("alpha", "beta"), ("a", "b"), b"d" * 32
UNPRICED = Sums(1, 60, 0, 1, 60)


def call(day, ours, theirs=None, *, height=5, **changes):
    """A call of a minute that the partner charges for, at a price by each carrier's record."""
    theirs = ours if theirs is None else theirs
    recorded = tuple(each if isinstance(each, Sums) else Sums(1, 60, each) for each in (ours, theirs))
    group = CallGroup(
        day=day,
        charged_by=1,
        currency="EUR",
        outcome="matched" if ours == theirs else "differs",
        heights=(height, height),
        is_corrected=False,
        recorded=recorded,
        calls=1,
        apart=abs(recorded[0].amount - recorded[1].amount),
    )
    return group._replace(**changes)


def line(amount, causes=CALLS, days=CLOSED, side=1, **more):
    size = {"reference": DISPUTE_ID} if causes in {DISPUTE, NOTE} else {"calls": 1, "seconds": 60}
    return make_entry(days, causes, side, more.pop("currency", "EUR"), amount=amount, **size | more)


def closed(*entries, sender=0, days=CLOSED, height=10, **changes):
    return BilledStatement(bytes(days), days, Basis(sender), height, entries)._replace(**changes)


def claim(ours, theirs, result, *, opener=0, day=OPEN[1], **changes):
    """A settled dispute about the call with ``RECORDS``."""
    claimed = ClaimedCall(1, RECORDS, (60, 60), (ours, theirs))
    ruling = Ruling(
        dispute_id=DISPUTE_ID,
        opener=opener,
        outcome="settled",
        day=day,
        currency="EUR",
        height=20,
        calls=[claimed],
        whole=theirs - ours,
        result=result,
    )
    return ruling._replace(**changes)


def draft(*groups, sender=0, is_legacy=False, days=OPEN, **facts):
    return draft_statement(Books(0, groups, **facts), days, Basis(sender, is_legacy))
