"""Runs call verification: answers proxies, exchanges messages with other carriers' nodes, and notifies users.

A proxy waits only 50 ms for a response, and a node that is ingesting records can be busy for longer. The ``calls_api``
option therefore moves ``CallService`` into a separate process (ADR 0040), which serves proxies and connects to other
nodes' call services. With or without it, the node uses ``CallClient``.
"""
