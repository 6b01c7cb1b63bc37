"""Uploads files to remote stores that fsspec supports. A file gets its final name only when it is complete.

Source: docs/operate/archive.md, "Where files go".
"""

from pathlib import Path
from typing import Any, Final

PARTIAL_SUFFIX: Final = ".part"
"""Suffix of the names of incomplete files."""
OBJECT_STORES: Final = frozenset({"s3", "s3a", "gs", "gcs", "abfs", "abfss", "az"})
"""fsspec's names for S3, Google Cloud Storage and Azure. A file appears there when its upload is complete, and folders
need not be created."""


def create_folder(store: Any, path: str) -> None:
    """Create a folder if it does not exist. In an object store, do nothing, because this might create a bucket."""
    if not _is_object_store(store):
        store.makedirs(path, exist_ok=True)


def upload(store: Any, file: Path, path: str) -> None:
    """Store a file at ``path``. Raises FileNotFoundError if an object store has no such bucket."""
    if not _is_object_store(store):
        store.put_file(str(file), f"{path}{PARTIAL_SUFFIX}")
        store.mv(f"{path}{PARTIAL_SUFFIX}", path)
        return
    try:
        # A temporary name would require the right to delete.
        store.put_file(str(file), path)
    except FileNotFoundError:
        bucket = path.lstrip("/").partition("/")[0]
        raise FileNotFoundError(f"bucket or container {bucket} does not exist; create it first") from None


def _is_object_store(store: Any) -> bool:
    names = (store.protocol,) if isinstance(store.protocol, str) else store.protocol
    return not OBJECT_STORES.isdisjoint(names)
