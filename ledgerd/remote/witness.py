"""Requests cosignatures from witnesses of transparency logs.

A node publishes its chain as a transparency log. A *note* is the log's signed checkpoint: the size and root of its
Merkle tree. A witness is an independent server that cosigns it, after a proof that the log was only appended to.

Source: C2SP tlog-witness, "add-checkpoint"; docs/audit/transparency-log.md.
"""

import base64
from collections.abc import Sequence
from http import HTTPStatus
from typing import Final
from urllib.parse import urlsplit

from ledger.errors import BadSignature, ConfigError, EncodingError, LedgerError
from ledgerd.audit.light.client import LightSource
from ledgerd.audit.transparency_log.chain_notes import log_name_of
from ledgerd.audit.transparency_log.signed_notes import (
    NOTE_BYTES_MAX,
    Note,
    NoteKey,
    VerifiedSignature,
    parse_note,
    parse_signature,
    parse_tree_head,
)
from ledgerd.client.blocking_http import BlockingHttp
from ledgerd.client.errors import NoAnswer
from ledgerd.client.node_requests import Answer, Request
from ledgerd.remote.api_client import Client

TIMEOUT_S: Final = 30.0
PROOF_HASHES_MAX: Final = 63
SIGNATURE_BYTES: Final = 64
"""Length of the signature that a log itself makes. Witnesses only get this one, and not the longer certificate of the
quorum."""
SIZE_DIGITS_MAX: Final = 19


class WitnessRefused(LedgerError):
    """A witness did not cosign; ``status`` is the HTTP status, 0 without an answer."""

    code = "witness-refused"

    def __init__(self, what: str, *, status: int, **facts: object) -> None:
        self.status = status
        super().__init__(what, **facts)  # type: ignore[arg-type]


class WitnessClient:
    """The HTTP client for one witness of transparency logs.

    Attributes:
        url: the address of the witness, without the path ``/add-checkpoint``.
        key: verifies its cosignatures.
        known_size: tree size in the last note that the witness cosigned; 0 if unknown.
    """

    def __init__(self, url: str, key: NoteKey, *, timeout_s: float = TIMEOUT_S) -> None:
        """Check the address. Raises ConfigError."""
        self.url = url.rstrip("/")
        self.key = key
        self.known_size = 0
        try:
            parts = urlsplit(self.url)
            is_good = parts.scheme in {"http", "https"} and bool(parts.hostname) and not parts.query and parts.port != 0
        except ValueError:
            is_good = False
        if not is_good:
            raise ConfigError("invalid witness URL", where="WITNESS", expected="http://HOST/PREFIX", actual=url)
        self._http = BlockingHttp("", timeout_s=timeout_s)

    def cosign(self, note: Note, source: LightSource) -> list[VerifiedSignature]:
        """Request the witness's cosignatures for a note, verify them and return them.

        source: the node, which proves that the note extends the tree that the witness knows. Raises WitnessRefused.
        """
        size = parse_tree_head(note.text).size
        for _ in range(2):
            if self.known_size > size:
                break
            proof = source.consistency(self.known_size, size) if self.known_size else []
            answer = self._post(cosign_request_body(note, self.known_size, proof))
            if answer.status == HTTPStatus.OK:
                found = self._verify_answer(note, answer.body)
                self.known_size = size
                return found
            # The witness answers with the size that it knows, which is unknown here at the first request.
            known_size = answer.body.strip()
            if answer.status != HTTPStatus.CONFLICT or not known_size.isdigit() or len(known_size) > SIZE_DIGITS_MAX:
                raise self._refusal_error(answer.status)
            self.known_size = int(known_size)
        raise WitnessRefused(
            "the witness has already cosigned a longer history",
            status=HTTPStatus.CONFLICT,
            where=self.url,
            expected=f"at least height {self.known_size}",
            actual=f"height {size}",
            hint="Another node may be ahead. Retry later",
        )

    def _verify_answer(self, note: Note, body: bytes) -> list[VerifiedSignature]:
        try:
            lines = body.decode("utf-8").splitlines()
            found = Note(note.text, tuple(parse_signature(line) for line in lines)).verify([self.key])
        except (EncodingError, BadSignature, UnicodeDecodeError) as error:
            raise WitnessRefused(
                f"the witness's response is invalid: {error}", status=HTTPStatus.OK, where=self.url
            ) from None
        if not found:
            raise WitnessRefused(
                "the response is not signed by the witness",
                status=HTTPStatus.OK,
                where=self.url,
                expected=self.key.to_text(),
            )
        return found

    def _refusal_error(self, status: int) -> WitnessRefused:
        what = {
            400: "the witness could not parse the request",
            403: "the witness does not recognise the node's log key",
            404: "the witness does not recognise this chain",
            422: "the node's log is inconsistent with the checkpoint that the witness signed earlier",
        }.get(status, "the witness rejected the request")
        hint = {
            403: "Configure the witness with the verifier key that the node logs at start-up",
            404: "Configure the witness with the origin and verifier key that the node logs at start-up",
            422: "Compare the nodes: ledger-verify compare",
        }.get(status, "")
        return WitnessRefused(what, status=status, where=self.url, actual=f"status {status}", hint=hint)

    def _post(self, body: bytes) -> Answer:
        try:
            return self._http.ask(self.url, Request("/add-checkpoint", body, "text/plain", NOTE_BYTES_MAX))
        except NoAnswer as error:
            raise WitnessRefused(f"cannot connect to the witness: {error.reason}", status=0, where=self.url) from None


def cosign_request_body(note: Note, old_size: int, proof: Sequence[bytes]) -> bytes:
    """Return the body of a request for a cosignature: the tree size that the witness knows, the proof, and the note."""
    if len(proof) > PROOF_HASHES_MAX:
        raise EncodingError("the proof is too long", where="path", expected=f"at most {PROOF_HASHES_MAX} hashes")
    origin = parse_tree_head(note.text).origin
    own = tuple(one for one in note.signatures if one.name == origin and len(one.body) == SIGNATURE_BYTES)
    lines = [f"old {old_size}", *(base64.b64encode(one).decode() for one in proof), "", ""]
    return "\n".join(lines).encode() + Note(note.text, own).to_bytes()


def cosign_newest_note(
    node: Client, source: LightSource, witness: WitnessClient, chain_id: bytes
) -> tuple[Note, list[VerifiedSignature]]:
    """Have a node's newest note cosigned, and send the cosignatures to the node; return note and cosignatures.

    Raises ApiFault or WitnessRefused.
    """
    note = parse_note(node.get_bytes("/checkpoint?newest=1", bytes_max=NOTE_BYTES_MAX))
    head = parse_tree_head(note.text)
    # [REJECT] The note is of the expected chain
    if head.origin != log_name_of(chain_id):
        raise EncodingError(
            "the note belongs to a different log", where="origin", expected=log_name_of(chain_id), actual=head.origin
        )
    found = witness.cosign(note, source)
    both = note.with_signatures(*(one.signature for one in found))
    node.post("/v1/light/cosignatures", both.to_bytes(), content_type="text/plain")
    return both, found
