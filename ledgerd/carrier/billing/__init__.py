"""Prices calls, and keeps accounts, statements and books.

All partners without ledgerd share one chain (ADR 0064). Such a partner is an ``OwnAccount``: a journal of terms,
corrections and closings, and a rate schedule. The gateway serves ``/chains/NAME-own`` from that chain, with
``VIEWED_PARTNER`` set.

Three abstract classes hide the kind of an account. Billing implements them for own accounts, and settlement for
partners on a chain:

- ``AccountLog`` reads terms, corrections and statements, and adds corrections: ``OwnAccountLog``, ``SharedAccounts``.
- ``AccountState`` is one account at one moment, with its books and obstacles: ``OwnAccountState``,
  ``SharedAccountState``.
- ``AccountFollower`` adds final blocks to the database, and reads calls again when terms change: ``LegFollower``,
  ``MatchingFollower``.

``open_accounts`` and ``open_follower`` choose between them, and pages and commands work with either. A step that needs
the partner gets its client from ``require_shared``, which refuses it for an own account. ``StatementForm`` lists how
the two kinds of statement differ. In the service, ``accounts_with`` and ``own_account`` return a partner's
``RunningAccount``, with its chain and follower.

Calls are delivered to a chain and not to an account, because one commit has the calls of all its partners. The router
and the moves therefore still ask whether a chain is the carrier's.
"""
