"""Derives the rows of an old block without the state before it: those that a node writes when a block becomes final.

Source: docs/spec/protocol.md, "Backfill".
"""

from ledger.codec import decode, decode_noncanonical, encode
from ledger.genesis import Genesis
from ledger.state.duplicates import counted_keys
from ledger.state.protocol_versions import payload_type
from ledger.state.record_index import Overlay
from ledger.state.record_pages import Row
from ledger.state.transition import block_time_ms, list_payload
from ledger.storage.store import KeySpace, height_key
from ledger.transaction import Kind, Transaction
from ledgerd.node.core.backfill.block_sources import OldBlock


def rows_of_block(block: OldBlock, genesis: Genesis) -> list[Row]:
    """Return the rows of a complete block. Which of its records are duplicates is taken from its body.

    The snapshot has brought the record keys of recent days already. Their rows are written again, unchanged.
    """
    assert block.body is not None
    time_ms = block_time_ms(genesis, block.sealed.header.slot)
    overlay = Overlay()
    for item in block.body:
        transaction = decode_noncanonical(block.transactions[item.tx_id], Transaction)
        envelope = transaction.envelope
        overlay.tx_ids.add(item.tx_id)
        if envelope.kind is Kind.RECORDS:
            for minute, keys in counted_keys(envelope.member_id, transaction.items, item.void_bitmap).items():
                overlay.add(minute, keys)
        else:
            payload = decode(transaction.items[0], payload_type(envelope.kind))
            list_payload(overlay, item.tx_id, envelope.member_id, payload, time_ms)
    return [
        (KeySpace.HEADER.value + block.block_id, encode(block.sealed)),
        (KeySpace.BODY_LIST.value + block.block_id, encode(block.body)),
        (height_key(block.height), block.block_id),
        *overlay.index_rows(block.height),
    ]
