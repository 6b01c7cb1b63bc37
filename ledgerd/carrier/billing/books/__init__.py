"""The carrier's own books across all partners: agreed periods, entries, payments, what is due, and the journal.

Amounts are integers in 10^-4 of the currency, and positive if the partner owes them, unless they are text for users.

``replay`` replays entries and closings in recorded order, and decides which money settles which period. All balances
come from it. ``biller`` makes the bills of an own account, for drafts and closings alike. The audit recomputes each
bill with a replay of its own.

Source: docs/settle/books.md.
"""
