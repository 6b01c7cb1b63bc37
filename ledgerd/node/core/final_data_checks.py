"""Checks that a header, a block body or a transaction is the one that a trusted id stands for.

Data that passes may come from anywhere: a peer, an archive file or a damaged index. An id does not cover signatures, so
they are verified too. Otherwise, a peer could make this node store a block that later fails its audit.

Source: docs/spec/protocol.md, "Backfill".
"""

from collections.abc import Sequence

from consensus.block_checks import check_sealed_header
from ledger import merkle
from ledger.block import BodyItem, Header, SealedHeader, block_id_of, body_root
from ledger.codec import decode
from ledger.crypto import is_valid_signature
from ledger.errors import EncodingError, InvalidBlock
from ledger.state.validation import KeyOf
from ledger.transaction import Transaction, tx_id_of


def is_authentic_header(sealed: SealedHeader, block_id: bytes, key_of: KeyOf) -> bool:
    """Return whether a header has the id ``block_id``, its producer's signature, and the certificate that it names."""
    header = sealed.header
    producer = key_of(header.producer_key_id)
    if block_id_of(header) != block_id or producer is None:
        return False
    try:
        check_sealed_header(sealed, producer.public_key, header.chain_id, is_valid_signature)
    except InvalidBlock:
        return False
    return True


def are_authentic_headers(headers: Sequence[SealedHeader], last_id: bytes, key_of: KeyOf) -> bool:
    """Return whether ``headers``, ascending, are those of the block ``last_id`` and its nearest ancestors."""
    block_id = last_id
    for sealed in reversed(headers):
        if not is_authentic_header(sealed, block_id, key_of):
            return False
        block_id = sealed.header.parent_id
    return True


def is_authentic_body(body: list[BodyItem], header: Header) -> bool:
    """Return whether a list of transactions is the one that a header commits to."""
    return len(body) == header.tx_count and body_root(body) == header.tx_root


def is_authentic_transaction(raw: bytes, tx_id: bytes, key_of: KeyOf) -> bool:
    """Return whether an encoded transaction has the id ``tx_id``, the items that it commits to, and its signature."""
    try:
        transaction = decode(raw, Transaction)
    except EncodingError:
        return False
    envelope = transaction.envelope
    key = key_of(envelope.key_id)
    if tx_id_of(envelope) != tx_id or key is None:
        return False
    items = transaction.items
    has_its_items = envelope.item_count == len(items) and envelope.items_root == merkle.root_of(items)
    return has_its_items and is_valid_signature(key.public_key, tx_id, transaction.signature)
