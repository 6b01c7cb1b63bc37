"""Writing frames to the spool, and reading them back until one is damaged."""

from random import Random

from ledgerd.agent.spool.frames import Frame, decode_frames, encode_frames
from ledgerd.base.runtime.spool_files import SpoolPosition
from tests.ledgerd.agent.spool.kit import DOCUMENTS, START

FROZEN = "ff434452" + "0000000000000005" + "0000000000000007" + "00000003" + "02" + "352441c2" + "328fa264" + "616263"


def test_frame_encoding_matches_the_frozen_bytes() -> None:
    data, end = encode_frames([(2, b"abc")], START, 7)
    assert (data.hex(), end) == (FROZEN, SpoolPosition(1, 70 + len(data), 6))


def test_written_frames_are_read_up_to_each_bound() -> None:
    data, end = encode_frames(DOCUMENTS, START, 7)
    written = [Frame(number, 7, kind, document) for number, (kind, document) in enumerate(DOCUMENTS, 5)]
    size = sum(len(document) for _, document in DOCUMENTS)
    assert decode_frames(data, START, 1_000, 10_000, 3) == (written, end, 3 + size)
    assert decode_frames(data, START, 4, 10_000, 0)[0] == written[:4]
    # The document that takes the bytes to the bound is the last one.
    assert decode_frames(data, START, 1_000, 11, 0)[0] == written[:3]
    assert decode_frames(data, START, 1_000, 11, 11) == ([], START, 11)
    assert decode_frames(data, START._replace(offset=71), 1_000, 10_000, 0)[0] == []


def test_damaged_data_yields_only_the_intact_leading_frames() -> None:
    chance, whole = Random(3), encode_frames(DOCUMENTS, START, 7)[0]
    written = decode_frames(whole, START, 1_000, 10_000, 0)[0]
    counts = set()
    for _ in range(500):
        data = bytearray(whole[: chance.choice([len(whole), chance.randrange(len(whole))])])
        if data:
            data[chance.randrange(len(data))] ^= 1 << chance.randrange(8)
        found = decode_frames(bytes(data), START, 1_000, 10_000, 0)[0]
        assert found == written[: len(found)]
        counts.add(len(found))
    assert len(counts) > 10
    assert max(counts) < len(written)
