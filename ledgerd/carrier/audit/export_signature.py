"""Signs an export, and checks that signature.

An export is not encrypted, and has no keys with which to check seals, link keys or destinations. Without a signature,
anyone who handles it could change these.

Source: docs/spec/carrier-checkpoints.md, "Audit exports".
"""

import hashlib
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Final

import msgspec

from ledger.crypto import is_valid_signature
from ledger.storage.durable_files import is_regular_file
from ledgerd.backup.books_gap import BOOKS_GAP_FILE
from ledgerd.backup.installation import BOOKS_HEAD_FILE, BOOKS_LOG_FILE
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.carrier.audit.books import EARLIER_BOOKS_FILE
from ledgerd.carrier.audit.findings import Findings
from ledgerd.carrier.audit.sources import (
    EXPORT_FILE,
    EXPORTED_MANIFESTS,
    CarrierFiles,
    ChainFiles,
    ExportInfo,
    read_export_info,
)

SIGNATURES_FILE: Final = "audit-export.sig"
BOOKS_FILES: Final = BOOKS_LOG_FILE, BOOKS_HEAD_FILE, BOOKS_GAP_FILE, EARLIER_BOOKS_FILE


def hash_files(root: Path) -> dict[str, str]:
    """Return the SHA-256 of each file that an audit may read in an export, by path. Raises OSError."""
    return {path.relative_to(root).as_posix(): _hash_file(path) for path in sorted(_list_files(root))}


def _list_files(root: Path) -> Iterator[Path]:
    for path in (*(root / name for name in (*BOOKS_FILES, EXPORTED_MANIFESTS)), *root.glob("chains/**/*")):
        # File managers add hidden files. A link to a directory is listed, because its files are not.
        if (is_regular_file(path) and not path.name.startswith(".")) or path.is_symlink():
            yield path
    yield from root.glob(f"{EXPORTED_MANIFESTS}-*")


def _hash_file(path: Path) -> str:
    if not is_regular_file(path):
        return ""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def _signed_digest(info: bytes) -> bytes:
    return hashlib.sha256(b"ledgerd/audit-export/1\0" + info).digest()


def _signing_chains(files: CarrierFiles) -> list[ChainFiles]:
    return [files.own_chain] if files.own_chain else files.chains


def sign_export(files: CarrierFiles, info: bytes) -> bytes:
    """Return the contents of SIGNATURES_FILE for those of EXPORT_FILE. Raises ConfigError, OSError."""
    signatures = dict[str, str]()
    for chain in _signing_chains(files):
        key = read_key(chain.path / "submit.pem", is_dev=True)
        signatures[chain.name] = key.sign(_signed_digest(info)).hex()
    return msgspec.json.encode(signatures)


def check_export(
    files: CarrierFiles, submit_keys: Mapping[str, Collection[bytes]], findings: Findings
) -> ExportInfo | None:
    """Report an invalid signature, and the files that differ from those that were signed.

    Args:
        files: an export.
        submit_keys: the carrier's public keys on each valid chain, by name.
        findings: gets the problems.

    Returns:
        What the carrier has signed; None if the signature is invalid.
    """
    digest = _signed_digest((files.root / EXPORT_FILE).read_bytes())
    try:
        stored = msgspec.json.decode((files.root / SIGNATURES_FILE).read_bytes(), type=dict[str, str])
        signatures = {name: bytes.fromhex(signature) for name, signature in stored.items()}
    except FileNotFoundError, ValueError:
        signatures = {}
    if not any(
        is_valid_signature(key, digest, signatures.get(chain.name, b""))
        for chain in _signing_chains(files)
        for key in submit_keys.get(chain.name, ())
    ):
        # A chain that is invalid or has no blocks has been reported, and its keys are unknown.
        if all(chain.name in submit_keys for chain in _signing_chains(files)):
            findings.fail("export", EXPORT_FILE, "the export is not signed with an active submit key of the carrier")
        return None
    info = read_export_info(files.root)
    signed = info.files
    actual = hash_files(files.root)
    for name in sorted(signed.keys() | actual.keys()):
        if signed.get(name) != actual.get(name):
            change = "added" if name not in signed else "changed" if name in actual else "removed"
            findings.fail("export", name, f"the file was {change} after the export was signed")
    return info
