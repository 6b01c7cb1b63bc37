"""Makes priced legs of records, and stores them in the vault and in the call database.

A call is priced when its records are committed (ADR 0061), by ``NewLegs``. A worker (ADR 0069) may supply a leg, which
is used if the terms have not changed since. ``LegWriter`` appends the legs once the records are final, and rebuilds any
that are missing or outdated from the chain and the vault. After a backdated deck, ``Repricer`` replaces that account's
legs, a few days in each commit. New blocks count as read before its next turn, and a closing job waits for the last
one.
"""
