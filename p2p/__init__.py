"""How nodes exchange transactions, blocks and votes.

Only ``transport.py``, ``connection.py``, ``tcp.py``, ``relays.py`` and ``tunnel.py`` do I/O.
"""
