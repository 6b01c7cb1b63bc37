"""Runs the node, agent and settlement of each chain, and answers requests about their accounts.

Within the process, agents and settlement call the API's routes through ``LocalApi``
(``ledgerd/base/http/local_api.py``), with fixed roles and no connection. Tests run the whole service on virtual time
(ADR 0058).

A task must cost what it touches, not what is stored; ``./scripts/bench growth`` measures that. Only a backup, an audit
and an erasure read everything. After a start, one query in the background also checksums all legs, to find outdated
traffic sums. Nothing that runs regularly may cost a thread, a request or a query for each partner. ``OwnAccountReader``
and ``OwnCallCounter`` read all changed accounts with one query.
"""
