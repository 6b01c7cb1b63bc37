"""The traffic of the whole company: every attempt with both its sides, their sums, and exchange rates.

Each chain prices its own legs, so that a private chain depends on no other. ``billing.legs.leg_pairs`` pairs the legs
of all chains when they are read, for lists of calls. For the figures of the Traffic page and the alarms, this package
stores sums by period (ADR 0063), and the attempts of the last 36 to 60 hours. Nothing is billed from them, so they are
not backed up, and are rebuilt after damage, a change of format or the erasure of a trunk's name.
"""
