"""Segment files return the bodies that were written, and never a damaged one."""

import struct
import zlib
from compression import zstd
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ledger.errors import StoreDamaged
from ledger.storage.segments import BODY_BYTES_MAX, BodyPosition, Segments, bodies_at
from tests.ledger.storage.kit import IDS, place_of

BODY = bytes(range(200)) * 20


def written(directory: Path, bodies: list[bytes]) -> tuple[Path, list[BodyPosition]]:
    """Write bodies as a node does; return the file, and where each is."""
    (directory / "s").mkdir(exist_ok=True)
    files = Segments(directory / "s")
    files.path(0).unlink(missing_ok=True)
    pointers, _ = files.append(list(zip(IDS, bodies, strict=False)))
    files.close()
    return files.path(0), [place_of(*one) for one in zip(IDS, pointers, strict=False)]


@given(
    st.lists(
        st.binary(max_size=300) | st.integers(0, 40).map(lambda count: BODY[:37] * count * 10), min_size=1, max_size=8
    ),
    st.integers(0, 10**6),
    st.integers(1, 255),
)
@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_bodies_are_read_as_written_and_damaged_ones_not(
    tmp_path: Path, bodies: list[bytes], at: int, flip: int
) -> None:
    path, places = written(tmp_path, bodies)
    assert bodies_at(path, places) == bodies
    data = bytearray(path.read_bytes())
    at %= len(data)
    expected = [None if place.begin <= at < place.end else body for place, body in zip(places, bodies, strict=True)]
    data[at] ^= flip
    path.write_bytes(data)
    assert bodies_at(path, places) == expected
    path.write_bytes(data[:at])
    assert bodies_at(path, places) == [
        None if place.end > at else body for place, body in zip(places, bodies, strict=True)
    ]


def streamed(body: bytes) -> bytes:
    """Return a frame that does not say how long it is."""
    packer = zstd.ZstdCompressor()
    return packer.compress(body[:100]) + packer.compress(body[100:]) + packer.flush()


PACKED = {
    "by other means": (streamed(BODY), BODY),
    "with a checksum": (zstd.compress(BODY, options={zstd.CompressionParameter.checksum_flag: 1}), BODY),
    "nothing": (zstd.compress(b""), b""),
    "twice": (zstd.compress(BODY) * 2, None),
    "with an end": (zstd.compress(BODY) + b"more", None),
    "cut": (zstd.compress(BODY)[:-1], None),
    "damaged": (zstd.compress(BODY)[:9] + b"\xff" * 50, None),
    "too much": (zstd.compress(bytes(BODY_BYTES_MAX + 1)), None),
    "as much as may be": (zstd.compress(bytes(BODY_BYTES_MAX)), bytes(BODY_BYTES_MAX)),
    "to be skipped": (b"\x50\x2a\x4d\x18" + (4).to_bytes(4, "little") + b"none", b""),
    "not at all": (b"plain", None),
}


@pytest.mark.parametrize("name", PACKED)
def test_a_body_is_one_frame_of_zstandard_and_nothing_else(name: str, tmp_path: Path) -> None:
    packed, expected = PACKED[name]
    signed = struct.pack(">I32s", len(packed), IDS[0])
    crc = zlib.crc32(packed, zlib.crc32(signed))
    (tmp_path / "00000000.seg").write_bytes(b"LSEZ" + signed[:4] + crc.to_bytes(4) + IDS[0] + packed)
    files, pointer = Segments(tmp_path, is_read_only=True), struct.pack(">III", 0, 0, len(packed))
    if expected is None:
        with pytest.raises(StoreDamaged, match="is damaged"):
            files.read(IDS[0], pointer)
    else:
        assert files.read(IDS[0], pointer) == expected


def test_out_of_range_or_mismatched_location_returns_no_body(tmp_path: Path) -> None:
    path, [first, second] = written(tmp_path, [b"one", b"two"])
    assert bodies_at(path, [first._replace(end=1 << 31)]) == [None]
    assert bodies_at(path, [first._replace(tx_id=second.tx_id), second]) == [None, b"two"]
    with pytest.raises(StoreDamaged, match="a segment file is missing"):
        bodies_at(tmp_path / "missing", [first])
