"""Samples and helpers that several test files share."""

from collections.abc import Callable

from ledger import merkle
from ledgerd.audit.transparency_log.tiles import LEVEL_MAX, TILE_HASHES, Tile

EXAMPLE = """This is an example message.

— example.com/foo Uw2QOkn8srV1yJGh2VYRlL1Tnagv1YEq6TfXppzi2ONncAlTgK7Ztg1ERYNZXsYjOBH3mFXmRKuwHjG1Yu72IneyaQM=
"""
"""Key and note of the specification of signed notes."""
CHECKPOINT = (
    "example.com/behind-the-sofa\n"
    "20852163\n"
    "CsUYapGGPo4dkMgIAUqom/Xajj7h2fB2MPA3j2jxq2I=\n"
    "\n"
    "— example.com/behind-the-sofa Az3grlgtzPICa5OS8npVmf1Myq/5IZniMp+ZJurmRDeOoRDe4URYN7u5/Zhcyv2q1gGzGku9nTo+"
    "zyWE+xeMcTOAYQ8=\n"
    "— witness.example/w1 I7rEps0pvK2UqkS2gSpVUDhrhVtQV9lgF6pRrWAvjJHjyWpW7VcE3SiOlVlbQNt64vWhO+DlkL0+UfzuOBMh9ChdMkP1"
    "vi/lCAsmlw==\n"
)
"""A checkpoint of the specifications, with a line in the form of a cosignature."""


def root_by_tiles(size: int, read: Callable[[Tile], bytes]) -> bytes:
    """Return the root of a tree as a reader of tiles has it: who knows nothing of leaves where a tile is over them."""
    tiles = {(tile.level, tile.index): tile for tile in tiles_of(size)}

    def hashes(level: int, first: int, count: int) -> list[bytes]:
        data = read(tiles[level, first // TILE_HASHES])
        own = [data[at : at + 32] for at in range(0, len(data), 32)]
        offset = first % TILE_HASHES
        return own[offset : offset + count]

    # Complete subtrees from the left, largest first, each within one tile; they join from the right.
    subtrees = []
    done = 0
    for bit in reversed(range(size.bit_length())):
        if size >> bit & 1:
            level, rest = divmod(bit, 8)
            subtrees.append(merkle.root(hashes(level, done >> 8 * level, 1 << rest)))
            done += 1 << bit
    node = subtrees.pop()
    while subtrees:
        node = merkle.node_hash(subtrees.pop(), node)
    return node


def tiles_of(size: int) -> list[Tile]:
    """Return all tiles (files of hashes) that a Merkle tree of ``size`` leaves has, lowest level first."""
    tiles = []
    for level in range(LEVEL_MAX + 1):
        hashes = size // TILE_HASHES**level
        full, width = divmod(hashes, TILE_HASHES)
        tiles += [Tile(level, index) for index in range(full)]
        if width:
            tiles.append(Tile(level, full, width))
    return tiles
