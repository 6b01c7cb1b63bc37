"""Opens the links that records have under an agreement between two carriers."""

from collections.abc import Iterator, Mapping
from itertools import compress
from operator import not_

from ledger.partner_references import TAG_BYTES, decrypt_references, reference_tags

Hashes = tuple[int, int, int, int]
"""The contents of a partner reference: the hashes of Call-ID, announcement and called number, and the origin."""


def open_references[K](
    keys: Mapping[K, bytes], indexes: list[int], names: list[bytes], references: list[bytes], skipped: int = 0
) -> Iterator[tuple[K, Iterator[tuple[int, Hashes]]]]:
    """Yield the name of each key that opens some partner references, with the index and the contents of each.

    A reference does not say for which partner it is, so each key is tried on the references that are still closed.

    Args:
        keys: the keys to try, in order, by any name.
        indexes: the index of each record. This list and the next two are parallel.
        names: what each tag is computed from: the record's key, followed by its setup time in 8 bytes.
        references: the partner reference of each record.
        skipped: how many bytes at the start of each tag name an account instead, and are not compared.
    """
    tags = [reference[skipped:TAG_BYTES] for reference in references]
    for name, key in keys.items():
        # ``fits`` has a flag for each record, and ``compress`` selects the items whose flag is set.
        fits = list(map(bytes.endswith, reference_tags(key, names), tags, strict=True))
        if not any(fits):
            continue
        contents = decrypt_references(key, list(compress(names, fits)), list(compress(references, fits)))
        yield name, zip(compress(indexes, fits), contents, strict=True)
        if all(fits):
            return

        is_left = list(map(not_, fits))
        indexes = list(compress(indexes, is_left))
        names = list(compress(names, is_left))
        references = list(compress(references, is_left))
        tags = list(compress(tags, is_left))
