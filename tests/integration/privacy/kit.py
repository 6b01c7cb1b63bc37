"""Samples and helpers that several test files share."""

import base64
import json
import re
import urllib.error
import urllib.request
from collections.abc import Iterable
from compression import zstd
from contextlib import suppress
from pathlib import Path


def forms(text: bytes) -> set[bytes]:
    """Return how ``text`` may stand somewhere: as it is, wide, in hex, and in Base64 at each of its three phases."""
    wide = text.decode().encode("utf-16-le")
    coded = {base64.b64encode(bytes(shift) + text)[-(-4 * shift // 3) :].rstrip(b"=")[:-1] for shift in range(3)}
    return {text, wide, text.hex().encode(), *coded}


def with_zstd_frames(data: bytes) -> bytes:
    """Return data followed by the contents of the Zstandard frames in it, as an archive of blocks has them."""
    contents = [data]
    for magic in re.finditer(re.escape(b"\x28\xb5\x2f\xfd"), data):
        with suppress(zstd.ZstdError):
            contents.append(zstd.ZstdDecompressor().decompress(data[magic.start() :]))
    return b"".join(contents)


def read_files(paths: Iterable[Path]) -> dict[Path, bytes]:
    """Return the contents of the files among ``paths``, except those that a running program deletes meanwhile."""
    files = {}
    for path in filter(Path.is_file, paths):
        with suppress(FileNotFoundError):
            files[path] = path.read_bytes()
    return files


def post(url: str, token: str, document: object) -> tuple[int, bytes]:
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    request = urllib.request.Request(url, json.dumps(document).encode(), headers=headers)
    try:
        with urllib.request.urlopen(request, timeout=20) as answer:
            return answer.status, answer.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()
