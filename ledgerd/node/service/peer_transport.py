"""Creates a node's connections to its peers, and passes received messages to the node or its call service."""

import asyncio
from collections.abc import Awaitable

from ledger.errors import PeerError
from ledgerd.base.runtime.logs import get_log
from ledgerd.node.service.node import Node
from ledgerd.setup.config.options import NodeConfig
from p2p.call_messages import CallFrame
from p2p.handshake import UNKNOWN_KEY, AuthenticatedPeer
from p2p.messages import Message
from p2p.transport import Transport, TransportConfig


def make_transport(
    node: Node, config: NodeConfig, endpoint: str, certificate: bytes | None, kind: type[Transport] = Transport
) -> Transport:
    """Return the object that connects ``node`` to its peers.

    endpoint: the address to announce to peers; empty: none.
    certificate: the TLS certificate (DER) of the port for peers.
    """
    log = get_log("peering")

    def on_peer_up(peer: AuthenticatedPeer) -> None:
        log.info("peer up", peer=peer.key_id.hex(), member=peer.member_id, endpoint=peer.endpoint)
        node.driver.peer_up(peer.key_id, is_direct=peer.is_direct)
        node.calls.peer_up(peer.key_id, peer.host)

    def on_peer_down(peer_id: bytes, reason: str) -> None:
        log.info("peer down", peer=peer_id.hex(), reason=reason)
        if transport.is_key_in_use_elsewhere:
            log.error("a second node uses this node's key", hint="Stop the copy of this directory or machine")
        node.driver.peer_down(peer_id)
        node.calls.peer_down(peer_id)

    def on_refused(address: str, reason: str) -> None:
        if address in config.peers:
            node.identity.note_failed_dial(reason)
        # Anyone can send a refusal, so only a node that dials nobody acts on those of callers.
        if (address in config.peers or not config.peers) and not transport.peers:
            node.identity.offer_other_key(reason)
        # Expected until the member is admitted, and the start has logged that.
        is_expected = node.identity.member_id is None and "other side closed" in reason and UNKNOWN_KEY in reason
        (log.debug if is_expected else log.warning)("peer connection failed", address=address, reason=reason)

    def on_message(peer_id: bytes, message: Message, octets: int) -> Awaitable[object] | None:
        # Messages about calls do not wait for the driver.
        if isinstance(message, CallFrame):
            pause_s = node.calls.receive(peer_id, message)
            return None if pause_s is None else asyncio.sleep(pause_s)
        return node.driver.receive(peer_id, message, octets)

    transport = kind(
        TransportConfig(config.peers, endpoint, config.allow_plaintext, certificate),
        key=lambda: node.identity.connection_key,
        chain_id=node.chain_id,
        node_key=node.identity.node_key,
        on_message=on_message,
        on_peer_up=on_peer_up,
        on_peer_down=on_peer_down,
        on_fault=lambda peer_id, reason: node.driver.reject(peer_id, PeerError(reason)),
        on_refused=on_refused,
        is_producer_or_candidate=node.identity.is_producer_or_candidate,
        may_have_joined=node.identity.may_have_joined,
    )
    return transport
