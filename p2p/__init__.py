"""How nodes exchange transactions, blocks and votes.

Only ``transport.py``, ``connection.py``, ``tcp.py``, ``relays.py`` and ``tunnel.py`` do I/O.

Members' links differ by a factor of a thousand, and one connection carries both votes and imports. Each rule of
docs/spec/protocol.md, "Sharing a connection", has one module:

- ``send_queue`` and ``tcp`` split bulk, and keep it out of the socket until the kernel has room, so no vote waits for
  it.
- ``transaction_sender`` pushes what a link sends in a second, so no queue grows. The peer requests the rest from the
  quickest node.
- ``seal_filter`` seals what a quorum has stored, so no producer waits for a slow member's records.
- ``links`` extends a timeout while the answer is arriving, so nothing is fetched twice.
- ``forwarding`` offers a digest where a peer should have the block or vote already, so traffic does not grow with the
  square of the nodes.

The cores learn about a connection only through ``LinkState``, which the transport fills from the kernel's ``TCP_INFO``,
and the simulator from its own links. ``tests/simulation/test_links.py`` therefore tests all of this on virtual time.
"""
