"""Samples and helpers that several test files share."""

import struct

from ledger.storage.segments import FRAME_BYTES, BodyPosition

IDS = [bytes([number]) * 32 for number in range(8)]


def place_of(tx_id: bytes, pointer: bytes) -> BodyPosition:
    segment, offset, length = struct.unpack(">III", pointer)
    return BodyPosition(segment, offset, offset + FRAME_BYTES + length, tx_id)
