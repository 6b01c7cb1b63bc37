"""The carrier's own books across all partners: agreed periods, entries, payments, what is due, and the journal.

Amounts are integers in 10^-4 of the currency, and positive if the partner owes them, unless they are text for users.

Source: docs/settle/books.md.
"""
