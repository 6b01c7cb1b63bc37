"""What an agent says of a node that does not answer."""

import socket

from ledgerd.agent.delivery.node_client import NodeClient


async def test_refused_connection_has_a_readable_error() -> None:
    asking = NodeClient(lambda: "", lambda _, reason: reason)
    asking.open([])
    # Bound, so that nobody else takes the port, but not listening.
    with socket.socket() as nobody:
        nobody.bind(("127.0.0.1", 0))
        answer = await asking.ask("GET", f"http://127.0.0.1:{nobody.getsockname()[1]}/", None)
    await asking.close()
    assert answer == (0, b"connection refused")
