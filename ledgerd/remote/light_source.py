"""Reads a node's answers for a light client over its HTTP API.

Source: docs/develop/api.md, "Light clients".
"""

from typing import Any, Final

from consensus.voting_set_proof import VotingProof
from ledger.block import SealedHeader
from ledger.codec import Bytes32
from ledger.errors import EncodingError, InvalidProof
from ledger.readable_json import from_readable, parse_json
from ledgerd.audit.light.client import LightSource
from ledgerd.remote.api_client import Client

ANSWER_BYTES_MAX: Final = 4 << 20
"""Maximum number of bytes that are read of an answer."""


class ApiSource(LightSource):
    """Requests data for a light client from one node. Raises ApiFault, or InvalidProof for an invalid answer."""

    def __init__(self, url: str, *, timeout_s: float = 30.0) -> None:
        """Check the address. Raises ConfigError."""
        self._client = Client(url, timeout_s=timeout_s)
        self.name = self._client.url

    def final(self) -> VotingProof | None:
        """Return the proof of the last final block; None if no block after genesis is final yet."""
        found = self._request("/v1/light/final", "final")
        return None if found is None else self._read(found, VotingProof, "final")

    def set_changes(self, after: int) -> list[VotingProof]:
        """Return a proof for each change of the voting set after set number ``after``."""
        found = self._request(f"/v1/light/set-changes?after={after}", "set_changes")
        return self._read(found, list[VotingProof], "set_changes")

    def headers(self, first: int, count: int) -> list[SealedHeader]:
        """Return at most ``count`` headers of the node's chain, from height ``first`` on."""
        found = self._request(f"/v1/light/headers?from={first}&count={count}", "headers")
        return self._read(found, list[SealedHeader], "headers")

    def history(self, height: int, size: int) -> list[bytes]:
        """Return the Merkle proof that the block at ``height`` is an ancestor of the final block at height ``size``."""
        found = self._request(f"/v1/light/history?height={height}&size={size}", "path")
        return self._read(found, list[Bytes32], "path")

    def consistency(self, old_size: int, new_size: int) -> list[bytes]:
        """Return the Merkle proof that the chain below height ``new_size`` begins with the one below ``old_size``."""
        found = self._request(f"/v1/light/consistency?old={old_size}&new={new_size}", "path")
        return self._read(found, list[Bytes32], "path")

    def _request(self, path: str, name: str) -> Any:
        body = self._client.get_bytes(path, bytes_max=ANSWER_BYTES_MAX)
        try:
            document = parse_json(body)
        except EncodingError as error:
            raise _invalid_answer(error, name) from None
        if not isinstance(document, dict) or list(document) != [name]:
            raise InvalidProof("unexpected response", where=path, expected=f"an object with {name!r}")
        return document[name]

    def _read[T](self, value: Any, kind: type[T], name: str) -> T:
        try:
            return from_readable(value, kind)
        except EncodingError as error:
            raise _invalid_answer(error, name) from None


def _invalid_answer(error: EncodingError, name: str) -> InvalidProof:
    where = f"{name}.{error.where}" if error.where else name
    return InvalidProof.from_error(error, where=where)
