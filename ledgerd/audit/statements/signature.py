"""Checks that the issuer signed exactly the files that a statement's archive contains."""

from zipfile import ZipFile

import msgspec

from ledger.crypto import is_valid_signature
from ledger.errors import InvalidProof
from ledger.genesis import Genesis, Role, chain_id_of
from ledger.state_entries import KeyStatus
from ledgerd.audit.receipts.receipt import verify_receipt
from ledgerd.audit.statements import files
from ledgerd.audit.statements.container import hash_file, read_small_file


def read_signed_statement(archive: ZipFile, genesis: Genesis) -> tuple[files.ClosedStatement, dict[str, str]]:
    """Return the statement and the parties' names, after checking the signature and every hash. Raises LedgerError."""
    signed = read_small_file(archive, files.MANIFEST_FILE)
    signature = read_small_file(archive, files.SIGNATURE_FILE)
    manifest = msgspec.json.decode(signed, type=files.Manifest)
    public_key = bytes.fromhex(manifest.public_key)
    if not is_valid_signature(public_key, files.signed_digest(signed), signature):
        raise InvalidProof("the signature is invalid", where=files.SIGNATURE_FILE)
    _check_files(archive, manifest)
    statement = msgspec.json.decode(read_small_file(archive, files.STATEMENT_FILE), type=files.ClosedStatement)
    if statement.chain_id != (chain_id := chain_id_of(genesis).hex()):
        raise InvalidProof("the statement is from another chain", expected=chain_id, actual=statement.chain_id)
    if not _is_issuers_key(manifest, genesis, statement.issuer):
        raise InvalidProof("the signing key does not belong to the issuer", where=files.MANIFEST_FILE)
    for name, closed_hash in (files.CALLS_FILE, statement.calls_sha256), (files.RATES_FILE, statement.rates_sha256):
        if manifest.files[name] != closed_hash:
            raise InvalidProof("the file was changed after the period was closed", where=name)
    return statement, {party: title for party, title in manifest.titles.items() if title.isprintable()}


def _is_issuers_key(manifest: files.Manifest, genesis: Genesis, issuer: str) -> bool:
    key = bytes.fromhex(manifest.public_key)
    if not manifest.endorsements:
        return key in _submit_keys(genesis, issuer, manifest.key_receipt)
    chain_id = chain_id_of(genesis)
    for endorsement in reversed(manifest.endorsements):
        endorser = bytes.fromhex(endorsement.public_key)
        if not is_valid_signature(endorser, files.endorsed_digest(chain_id, key), bytes.fromhex(endorsement.signature)):
            return False
        key = endorser
    return key in founding_keys(genesis, issuer)


def founding_keys(genesis: Genesis, issuer: str) -> set[bytes]:
    """Return the issuer's keys in the genesis, whatever their roles."""
    return {key.public_key for member in genesis.members if member.member_id == issuer for key in member.keys}


def _submit_keys(genesis: Genesis, issuer: str, receipt: str) -> set[bytes]:
    """Return the issuer's submit keys that a receipt proves to be active; without one, those in the genesis."""
    if receipt:
        active = (key for key in verify_receipt(receipt.encode(), genesis).keys if key.standing is KeyStatus.ACTIVE)
        return {key.public_key for key in active if key.member_id == issuer and key.roles & Role.SUBMIT}
    keys = (key for member in genesis.members if member.member_id == issuer for key in member.keys)
    return {key.public_key for key in keys if key.roles & Role.SUBMIT}


def _check_files(archive: ZipFile, manifest: files.Manifest) -> None:
    present = set(archive.namelist()) - {files.MANIFEST_FILE, files.SIGNATURE_FILE}
    if added := present - manifest.files.keys():
        raise InvalidProof("a file was added after signing", actual=min(added))
    if removed := manifest.files.keys() - present:
        raise InvalidProof("a file was removed after signing", expected=min(removed))
    for name, signed_hash in manifest.files.items():
        if hash_file(archive, name) != signed_hash:
            raise InvalidProof("a file was changed after signing", actual=name)
