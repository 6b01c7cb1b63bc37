"""Answers calls to the user's own number, and keeps a receipt of each call.

``python -m ledgerd.own_number`` does the same as a program.

Source: docs/connect/own-number.md.
"""

import argparse
import json
import logging
import re
import secrets
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from ledgerd.client.call_record import CallRecord
from ledgerd.client.client import Client
from ledgerd.client.errors import Busy, LedgerdError, NoAnswer, NodeError, Refused, WrongArgument
from ledgerd.client.genesis import Source
from ledgerd.client.joint_call import SignedCall, joint_call_text
from ledgerd.client.json_structs import protocol_values
from ledgerd.client.live_events import EventReader
from ledgerd.client.node_requests import Request, parse_json_or_none, response_error
from ledgerd.client.outcome import SubmitResult
from ledgerd.client.own_number_keys import PrivatePart, UserKey, hash_number, read_certificate, sign_registration
from ledgerd.client.receipt import Receipt, check_receipt

PATH: Final = "/v1/registrations/own"
REGISTRATION_MS: Final = 3_600_000
RENEW_S: Final = 1_200.0
"""Interval at which a registration is renewed. Two attempts may fail before it expires."""
SILENCE_S: Final = 45.0
PAUSE_S: Final = 1.0
FINAL_S: Final = 120.0
CALLS_MAX: Final = 1_000
"""Maximum number of calls in progress that are remembered."""
WITHHELD: Final = "withheld"

log = logging.getLogger("ledgerd")


def _new_call_commitment() -> str:
    """Return a random commitment that begins with the mark of a user's record, so that the call counts only once."""
    return (b"user-rec" + secrets.token_bytes(8)).hex()


class Call(NamedTuple):
    """An incoming call to the user's number, of which the carrier tells the user before the phone rings."""

    id: str
    caller: str
    """The caller's number, such as +442071838750; empty if withheld."""
    carrier: str
    """The caller's carrier, which reported the call in advance."""
    at_ms: int


ScreeningRule = Callable[[Call], bool]
"""Returns whether to accept a call."""


class OwnNumber(Client):
    """Registers a phone number, and receives notifications of calls to it.

    url: a node of the carrier.
    number: with its country code, such as +442071838750.
    address: the user's SIP address.
    key, certificate: paths or contents of files.
    genesis: the chain's genesis file, for receipts.
    """

    def __init__(
        self,
        url: str,
        number: str,
        address: str,
        *,
        key: Source,
        certificate: Source,
        genesis: Source | None = None,
    ) -> None:
        """Read the files. Raises WrongArgument."""
        super().__init__(url, "", genesis=genesis)
        self.digits = re.sub(r"[\s()./-]", "", number).removeprefix("+")
        if not re.fullmatch(r"[1-9]\d{6,14}", self.digits, re.ASCII):
            raise WrongArgument("invalid phone number", where="number", expected="e.g. +442071838750", actual=number)
        if not re.fullmatch(r"[\x21-\x7e]{1,200}", address):
            raise WrongArgument(
                "invalid SIP address", where="address", expected="e.g. sip:anna@192.0.2.7", actual=address
            )
        self.address = address
        self.key = UserKey.read(key)
        self._certificate = certificate
        self._chain_id = b""
        self._renew_s = 0.0

    @property
    def chain_id(self) -> bytes:
        """Return the chain id of the node."""
        if not self._chain_id:
            self._chain_id = bytes.fromhex(self.get("/v1/head")["chain_id"])
        return self._chain_id

    def register(self) -> int:
        """Register the user's address; return the time at which the registration expires.

        Raises NodeError, WrongArgument.
        """
        certificate = read_certificate(self._certificate, hash_number(self.chain_id, self.digits), self.key)
        # By the node's clock, because the user's may be wrong.
        node = self.get(f"{PATH}/challenge")
        now_ms = node["now_ms"]
        if certificate.until_ms <= now_ms:
            raise WrongArgument(
                "the certificate has expired", where="certificate", hint="Request a new one from your carrier"
            )
        until_ms = min(now_ms + REGISTRATION_MS, certificate.until_ms)
        registration = sign_registration(
            self.chain_id,
            self.digits,
            self.address,
            certificate,
            self.key,
            from_ms=now_ms,
            until_ms=until_ms,
            member_id=node["member_id"],
        )
        # With the number, the node can decrypt the address and check it.
        answer: int = self._post_signed("", {"registration": registration, "number": f"+{self.digits}"})["until_ms"]
        self._renew_s = time.monotonic() + RENEW_S
        return answer

    def calls(self, *, screens: bool = False) -> Iterator[dict[str, Any]]:
        """Register the number, and yield an event for each step of its calls, without end.

        ``event`` is ``listening`` (connected, also after a lost connection), ``call`` (somebody calls the number),
        ``placed`` (a call with the number as its caller), ``arrived`` (the carrier has verified a call) or ``ended``.
        screens: the program accepts or refuses every ``call`` at once with ``answer``, so the carrier waits a moment
        for its decision. Raises NodeError if the node refuses, or does not answer at the beginning.
        """
        has_begun = False
        while True:
            try:
                self.register()
                with self._http.lines(self.url, self._subscription_request(screens=screens), SILENCE_S) as lines:
                    has_begun = True
                    reader = EventReader()
                    yield {"event": "listening"}
                    for line in lines:
                        event = reader.read(line)
                        if event == {"event": "replaced"}:
                            hint = "If this was not you, notify your carrier"
                            raise Refused(
                                "the number has since been registered with a different key",
                                where=f"+{self.digits}",
                                hint=hint,
                            )
                        if event is not None:
                            yield event
                        if time.monotonic() > self._renew_s:
                            self.register()
            except (NoAnswer, Busy) as fault:
                if not has_begun:
                    raise
                log.warning("trying again: %s", fault)
            time.sleep(PAUSE_S)

    def _subscription_request(self, *, screens: bool) -> Request:
        challenge = self.get(f"{PATH}/challenge")["challenge"]
        signed = [self.chain_id, hash_number(self.chain_id, self.digits), bytes.fromhex(challenge)]
        document = {
            "number": f"+{self.digits}",
            "challenge": challenge,
            "signature": self.key.sign("userstream", signed),
            "screens": screens,
        }
        return Request(f"{PATH}/calls", json.dumps(document).encode())

    def answer(self, call_id: str, *, is_refused: bool) -> bool:
        """Tell the carrier to accept or refuse a call; return False if the decision came too late."""
        signature = self.key.sign("useranswer", [self.chain_id, bytes.fromhex(call_id), int(is_refused)])
        document = {"id": call_id, "refused": is_refused, "signature": signature}
        return bool(self._post_signed("/answer", document)["in_time"])

    def prove(self, call: Call, *, answer_ms: int, end_ms: int, sip_code: int = 0) -> Receipt:
        """Put the user's own record of a call on the chain; wait until it is final, and return its receipt.

        The receipt shows both phone numbers. answer_ms: 0 if the call was not answered.

        Raises NodeError, InvalidReceipt; WrongArgument without ``genesis``.
        """
        private = PrivatePart({"caller": call.caller, "callee": f"+{self.digits}", "call_id": call.id})
        record = CallRecord(
            service="voice",
            leg="terminating",
            party_commitment=private.commitment,
            call_commitment=_new_call_commitment(),
            setup_ms=min(call.at_ms, answer_ms or end_ms),
            answer_ms=answer_ms,
            end_ms=end_ms,
            sip_code=sip_code,
        )
        return self._put_record_on_chain(call.id, record, private, {})

    def prove_call(self, call_id: str, signed: SignedCall) -> Receipt:
        """Put the user's record of a call on the chain, with what caller and callee signed; return its receipt.

        Waits until the record is final. call_id: the id in the node's event ``call`` or ``placed``. Raises the same
        errors as ``prove``.
        """
        joint = signed.call
        numbers = {"caller": joint.caller and f"+{joint.caller}", "callee": f"+{joint.callee}", "call_id": call_id}
        private = PrivatePart({**numbers, "raw": joint_call_text(joint, signed.signatures)})
        record = CallRecord(
            service="webrtc",
            leg="terminating" if joint.callee == self.digits else "originating",
            party_commitment=private.commitment,
            call_commitment=_new_call_commitment(),
            setup_ms=joint.setup_ms,
            answer_ms=joint.answer_ms,
            end_ms=joint.end_ms,
            sip_code=joint.sip_code,
            released_by=joint.released_by,
        )
        return self._put_record_on_chain(call_id, record, private, {"revealed": private.revealed(["caller", "callee"])})

    def _put_record_on_chain(
        self, call_id: str, record: CallRecord, private: PrivatePart, fields: dict[str, Any]
    ) -> Receipt:
        """Have the carrier put a record on the chain; once it is final, return its receipt with the private fields."""
        if self._genesis is None:
            raise WrongArgument("a genesis file is required to verify receipts", where="genesis")
        signature = self.key.sign("userrecord", [self.chain_id, bytes.fromhex(call_id), protocol_values(record)])
        document = {"id": call_id, "record": msgspec.to_builtins(record), "signature": signature, **fields}
        answer = self._post_signed("/record", document)
        result = SubmitResult(answer["outcome"], answer["tx_id"], answer["index"])
        state = self.wait_for(result, "final", timeout_s=FINAL_S)
        if state != "final":
            raise LedgerdError("the record is not final yet", where=f"{result.tx_id}/{result.index}", actual=state)
        receipt = self.receipt(result.tx_id, result.index)
        if receipt.record != record:
            raise LedgerdError("the carrier's record does not match the call", where="record", expected=record)
        return check_receipt(private.add_to_receipt(receipt.data), self._genesis)

    def _post_signed(self, path: str, document: dict[str, Any]) -> dict[str, Any]:
        """Post a signed document; return the node's answer. Raises NodeError."""
        answer = self._run(self._nodes.ask(Request(PATH + path, json.dumps(document).encode())))
        document = parse_json_or_none(answer.body)
        if answer.status not in {200, 201} or not isinstance(document, dict):
            raise response_error(answer.status, answer.body, answer.url + PATH + path)
        return document


class CallScreener:
    """Accepts or refuses calls by a rule, and keeps their receipts in a folder."""

    def __init__(self, number: OwnNumber, takes: ScreeningRule, receipts: Path | None = None) -> None:
        self._number = number
        self._takes = takes
        self._receipts = receipts
        self._calls: dict[str, Call] = {}
        self._proving = ThreadPoolExecutor(1, "receipts")
        """A thread that waits for receipts, so that the next call can be answered meanwhile."""

    def run(self) -> Iterator[str]:
        """Yield a line for each event, without end."""
        for event in self._number.calls(screens=True):
            yield from self._handle(event)

    def _handle(self, event: dict[str, Any]) -> Iterator[str]:
        kind = event.get("event")
        call_id = str(event.get("id"))
        if kind == "listening":
            yield f"listening for calls to +{self._number.digits}"
        elif kind == "call":
            call = self._calls[call_id] = Call(call_id, event["caller"], event["carrier"], event["at_ms"])
            if len(self._calls) > CALLS_MAX:
                del self._calls[next(iter(self._calls))]
            yield f"{call_id} call from {call.caller or WITHHELD} by {call.carrier}: {self._screen(call)}"
        elif kind == "placed":
            yield f"{call_id} call to {event['callee']} from your number"
        elif kind == "arrived":
            yield f"{call_id} arrived: {event['verdict']}{', refused' if event['refused'] else ''}"
        elif kind == "ended":
            yield f"{call_id} ended: {event['sip_code']}"
            call_over = self._calls.pop(call_id, None)
            if event.get("rerouted") and event["answer_ms"]:
                yield f"{call_id} was answered on the carrier's default route, not at your address: no receipt"
            elif call_over is not None and self._receipts is not None:
                self._proving.submit(self._prove, call_over, event)

    def _screen(self, call: Call) -> str:
        """Accept or refuse a call by the screening rule, and report this to the node; return the outcome as text."""
        is_taken = self._takes(call)
        try:
            is_in_time = self._number.answer(call.id, is_refused=not is_taken)
        except NodeError as error:
            # The next answer may succeed.
            return f"the call is ringing because the decision could not be delivered: {error}"
        if is_taken:
            return "taken"
        return "refused" if is_in_time else "rejected too late: the call is already ringing"

    def _prove(self, call: Call, event: dict[str, Any]) -> None:
        assert self._receipts is not None
        times = {name: event[name] for name in ("answer_ms", "end_ms", "sip_code")}
        try:
            receipt = self._number.prove(call, **times)
            receipt.save(self._receipts / f"{call.id}.json")
        except (LedgerdError, OSError) as error:
            log.warning("no receipt of %s: %s", call.id, error)
        else:
            log.info("receipt of %s: %s", call.id, self._receipts / f"{call.id}.json")


def refuse_callers(prefixes: Sequence[str]) -> ScreeningRule:
    """Return a rule that refuses callers whose number has one of these prefixes.

    The prefix ``withheld`` refuses calls without a caller's number.
    """
    digits = tuple(re.sub(r"[^\d]", "", prefix) for prefix in prefixes if prefix != WITHHELD)
    if not all(digits):
        raise WrongArgument("invalid number prefix", where="--refuse", expected=f"e.g. +4470, or {WITHHELD}")

    def takes(call: Call) -> bool:
        return not call.caller.removeprefix("+").startswith(digits) if call.caller else WITHHELD not in prefixes

    return takes


def _arguments() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser("python -m ledgerd.own_number", description="Screen calls to your own number.")
    commands = parser.add_subparsers(dest="command", required=True)
    key = commands.add_parser(
        "key", help="create a key, and print the details that your carrier needs to issue your certificate"
    )
    key.add_argument("file", type=Path)
    listen = commands.add_parser("listen", help="register your number, and accept or reject calls")
    listen.add_argument("number", help="your phone number, e.g. +442071838750")
    listen.add_argument("address", help="SIP address at which calls reach you, e.g. sip:anna@192.0.2.7")
    listen.add_argument("--url", required=True, help="URL of your carrier's node")
    listen.add_argument("--key", required=True, help="key file created by the key command")
    listen.add_argument("--certificate", required=True, help="certificate file from your carrier")
    listen.add_argument(
        "--refuse", action="append", default=[], help=f"caller prefix to reject (e.g. +4470), or '{WITHHELD}'"
    )
    listen.add_argument(
        "--receipts", type=Path, help="directory in which to save a receipt for each call; requires --genesis"
    )
    listen.add_argument("--genesis", help="the chain's genesis file")
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the program; return its exit status."""
    args = _arguments().parse_args(arguments)
    logging.basicConfig(format="%(message)s", level=logging.INFO)
    try:
        if args.command == "key":
            sys.stdout.write(UserKey.make(args.file).public_key.hex() + "\n")
            return 0
        if args.receipts is not None and not (args.genesis and args.receipts.is_dir()):
            raise WrongArgument(
                "saving receipts requires an existing directory and --genesis", where="--receipts", actual=args.receipts
            )
        number = OwnNumber(
            args.url, args.number, args.address, key=args.key, certificate=args.certificate, genesis=args.genesis
        )
        for line in CallScreener(number, refuse_callers(args.refuse), args.receipts).run():
            sys.stdout.write(line + "\n")
            sys.stdout.flush()
    except LedgerdError as error:
        sys.stderr.write(f"{error}\n")
        return 2
    except KeyboardInterrupt:
        pass
    return 0
