"""Tiles: files of up to 256 hashes of the chain's Merkle tree, which monitors of transparency logs download.

A tile at level 0 has the hashes of leaves. At higher levels, each hash is the root of a full tile of the level below.
Files called entry bundles have the leaves themselves, which are the ids of blocks, each preceded by its length.

Source: C2SP tlog-tiles; docs/audit/transparency-log.md.
"""

import re
from dataclasses import dataclass
from typing import Final

from ledger.errors import EncodingError
from ledger.merkle import HASH_BYTES
from ledgerd.audit.proofs.history_tree import HistoryTree

TILE_HASHES: Final = 256
LEVEL_MAX: Final = 7
"""Highest level of a tree of 2^63 leaves."""

_INDEX = re.compile(r"(?:x[0-9]{3}/)*[0-9]{3}")
_INDEX_CHARACTERS_MAX = 40


@dataclass(frozen=True, slots=True)
class Tile:
    """Names a tile: a file with up to 256 neighbouring hashes of the chain's Merkle tree. Does not have its contents.

    Attributes:
        level: 0 for hashes of leaves.
        index: position among the tiles of this level.
        width: number of hashes or leaves, 1 to 256.
        is_entries: the file is an entry bundle: instead of hashes, it has the block ids from which the hashes of the
            tile at level 0 with the same index are made.
    """

    level: int
    index: int
    width: int = TILE_HASHES
    is_entries: bool = False

    @property
    def path(self) -> str:
        """Return the tile's path below ``/tile/``."""
        digits = str(self.index)
        digits = digits.zfill((len(digits) + 2) // 3 * 3)
        parts = [digits[at : at + 3] for at in range(0, len(digits), 3)]
        index = "/".join([*(f"x{part}" for part in parts[:-1]), parts[-1]])
        partial = "" if self.width == TILE_HASHES else f".p/{self.width}"
        return f"{'entries' if self.is_entries else self.level}/{index}{partial}"

    @property
    def leaves_per_hash(self) -> int:
        """Return the number of leaves that each hash of the tile covers."""
        return 1 << (8 * self.level)

    def is_in(self, size: int) -> bool:
        """Return whether a tree of ``size`` leaves has this tile."""
        return (self.index * TILE_HASHES + self.width) * self.leaves_per_hash <= size


def parse_tile(path: str) -> Tile:
    """Return which tile (file of Merkle tree hashes) a path below ``/tile/`` names. Raises EncodingError."""
    level_text, _, rest = path.partition("/")
    index_text, _, width_text = rest.partition(".p/")
    is_entries = level_text == "entries"
    tile = None
    if len(index_text) <= _INDEX_CHARACTERS_MAX and _INDEX.fullmatch(index_text):
        level = _parse_number("0" if is_entries else level_text, LEVEL_MAX)
        width = _parse_number(width_text, TILE_HASHES - 1) if ".p/" in rest else TILE_HASHES
        if level is not None and width:
            tile = Tile(level, int(index_text.replace("x", "").replace("/", "")), width, is_entries)
    if tile is None or tile.path != path:
        raise EncodingError(
            "invalid tile path", where="tile", expected="LEVEL/INDEX or LEVEL/INDEX.p/WIDTH", actual=path
        )
    return tile


def tile_bytes(tile: Tile, history: HistoryTree, *, begin: bytes = b"") -> bytes:
    """Return the contents of a tile: up to 256 hashes of the chain's Merkle tree, or for an entry bundle, block ids.

    begin: the tile's first hashes, if they are already known. Raises StoreDamaged if a block is missing.
    """
    first = tile.index * TILE_HASHES
    if tile.is_entries:
        return b"".join(len(entry).to_bytes(2) + entry for entry in history.block_ids(first, first + tile.width))
    known = min(len(begin) // HASH_BYTES, tile.width)
    rest = history.subtree_roots(first + known, tile.width - known, tile.leaves_per_hash) if known < tile.width else []
    return begin[: known * HASH_BYTES] + b"".join(rest)


def _parse_number(text: str, high: int) -> int | None:
    is_number = text.isascii() and text.isdigit() and len(text) <= 3 and str(int(text)) == text
    return int(text) if is_number and int(text) <= high else None
