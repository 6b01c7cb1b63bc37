"""A user with a key of its own: the program that people take home, against a real node."""

import json
import os
import re
import shlex
import subprocess
import sys
from base64 import urlsafe_b64decode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec
import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_der_private_key

from ledgerd.audit.receipts.receipt import verify_receipt
from ledgerd.call_verification.revoked_certificates import link_id
from ledgerd.cli.verify.verify_joint_call import describe_signatures
from ledgerd.client.call_record import CallRecord, Energy
from ledgerd.client.errors import NodeError, NotFound, TokenRefused, WrongArgument
from ledgerd.client.genesis import read_genesis
from ledgerd.client.json_structs import protocol_values
from ledgerd.client.own_number import OwnNumber
from ledgerd.client.own_number_keys import PrivatePart, UserKey, hash_number, read_certificate, sign_registration
from ledgerd.own_number import JointCall, SignedCall, sign_joint_call
from tests.browser.kit import ROOT, DevNode, running_node
from tests.kits.waiting import wait_until

NUMBER, FRIEND, NUISANCE = "+442071838750", "+442079460000", "+447011234567"
ADDRESS = "sip:anna@192.0.2.7"
SOME_NODE = "https://node.carrier.example"
PAGE = (ROOT / "docs" / "connect" / "own-number.md").read_text()


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevNode]:
    """A carrier that serves all numbers of Britain."""
    folder = tmp_path_factory.mktemp("own")
    (folder / "revoked").touch()
    (folder / "phone.secret").write_text("0123456789abcdef")
    (folder / "phone.secret").chmod(0o600)
    options = ["--revoked-certificates", str(folder / "revoked"), "--phone-secret", str(folder / "phone.secret")]
    options += ["--phone-url", "ws://127.0.0.1:9", "--phone-address", "127.0.0.1:9"]
    with running_node(folder / "data", "--calls-api", "127.0.0.1:0", *options) as node:
        node.ctl("numbers", "grant", "dev", "+44", "--governance-key", node.home / "govern.pem")
        yield node


def certificate_of(node: DevNode, public_key: str, number: str = NUMBER) -> bytes:
    return node.ctl("numbers", "certificate", number, public_key, "--submit-key", node.home / "submit.pem").encode()


def run(folder: Path, *arguments: str) -> subprocess.Popen[str]:
    """Start Python in a folder, as a person would."""
    variables = {**os.environ, "PYTHONWARNINGS": "error", "PYTHONPATH": str(ROOT)}
    command = [sys.executable, "-u", *arguments]
    return subprocess.Popen(
        command, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=variables
    )


@contextmanager
def running(folder: Path, *arguments: str) -> Iterator[Iterator[str]]:
    """Run a program that listens for calls; give what it prints from then on."""
    program = run(folder, *arguments)
    assert program.stdout is not None
    try:
        assert program.stdout.readline() == f"listening for calls to {NUMBER}\n"
        yield iter(program.stdout.readline, "")
    finally:
        program.terminate()
        program.communicate(timeout=60)


def call(node: DevNode, caller: str) -> str:
    told = json.dumps({"caller": caller, "callee": NUMBER, "call_id": f"{caller}@192.0.2.9"}).encode()
    answer = node.client.post("/v1/calls", told, content_type="application/json")
    assert answer["told"] == "dev", answer
    return str(answer["id"])


def verdict(node: DevNode, caller: str, call_id: str) -> dict[str, object]:
    return dict(node.client.get(f"/v1/calls/verdict?caller=%2B{caller[1:]}&callee=%2B{NUMBER[1:]}&id={call_id}"))


def documented(beginning: str) -> list[str]:
    """Return the arguments of a command in docs/connect/own-number.md."""
    (found,) = re.findall(rf"^{beginning}(?:.*\\\n)*.*$", PAGE, flags=re.MULTILINE)
    return shlex.split(found.partition(" > ")[0].replace("\\\n", ""))


def test_documented_commands_screen_calls_and_save_receipts(node: DevNode, tmp_path: Path) -> None:
    """A program screens calls and keeps receipts; so does one with a rule of its own."""
    _, *key = documented("python -m ledgerd.own_number key")
    public_key = run(tmp_path, *key).communicate(timeout=60)[0].strip()
    _, *command = documented("ledgerctl numbers certificate .* PUBLIC-KEY")
    known = {"PUBLIC-KEY": public_key, "submit.pem": str(node.home / "submit.pem"), SOME_NODE: node.url}
    (tmp_path / "certificate.json").write_text(node.ctl(*(known.get(word, word) for word in command)))
    (tmp_path / "genesis.json").write_bytes((node.home / "genesis.json").read_bytes())
    (tmp_path / "receipts").mkdir()
    _, *listen = documented("python -m ledgerd.own_number listen")
    with running(tmp_path, *(known.get(word, word) for word in listen)) as lines:
        refused = call(node, NUISANCE)
        assert next(lines) == f"{refused} call from {NUISANCE} by dev: refused\n"
        answer = verdict(node, NUISANCE, refused)
        assert (answer["verdict"], answer["refused"]) == ("announced", True)
        assert next(lines) == f"{refused} arrived: announced, refused\n"
        taken = call(node, FRIEND)
        assert next(lines) == f"{taken} call from {FRIEND} by dev: taken\n"
        assert verdict(node, FRIEND, taken)["refused"] is False
        node.client.get(f"/v1/calls/{taken}/answered")
        node.client.get(f"/v1/calls/{taken}/ended?sip_code=200")
        assert [next(lines) for _ in range(3)] == [
            f"{taken} arrived: announced\n",
            f"{taken} ended: 200\n",
            f"receipt of {taken}: receipts/{taken}.json\n",
        ]
        late = json.dumps({"caller": FRIEND, "callee": NUMBER, "locate": True, "late": True}).encode()
        rerouted = node.client.post("/v1/calls", late, content_type="application/json")["id"]
        node.client.get(f"/v1/calls/{rerouted}/ended?sip_code=200")
        assert [next(lines) for _ in range(3)][-1].endswith("default route, not at your address: no receipt\n")
    assert [file.stem for file in (tmp_path / "receipts").iterdir()] == [taken]
    proven = verify_receipt((tmp_path / "receipts" / f"{taken}.json").read_bytes(), node.genesis())
    shown = {field.name: field.value.decode() for field in proven.revealed}
    assert shown == {"caller": FRIEND, "callee": NUMBER, "call_id": taken}
    assert proven.record.answer_ms > 0
    (program,) = re.findall(r"^```python\n(.*?)^```", PAGE, flags=re.MULTILINE | re.DOTALL)
    with running(tmp_path, "-c", program.replace(SOME_NODE, node.url)) as lines:
        assert f"{call(node, FRIEND)} call from {FRIEND} by dev: taken\n" == next(lines)


def test_customer_link_has_the_key_in_its_fragment_and_requires_https(node: DevNode) -> None:
    """The private key is behind the #, and only there; other addresses than those of HTTPS are refused."""
    _, *command = documented("ledgerctl numbers certificate .* --link")
    known = {"submit.pem": str(node.home / "submit.pem")}
    link, _, *advice = node.ctl(*(known.get(word, word) for word in command)).splitlines()
    address, _, secret = link.partition("#/phone/take/")
    assert (address, secret in " ".join(advice)) == ("https://phone.carrier.example/", False)
    digits, key, certificate = msgspec.msgpack.decode(urlsafe_b64decode(secret + "=" * (-len(secret) % 4)))
    private = load_der_private_key(key, None)
    point = private.public_key().public_bytes(Encoding.X962, PublicFormat.CompressedPoint)
    assert (f"+{digits}", certificate[1]) == (NUMBER, point)
    with pytest.raises(AssertionError, match="invalid HTTPS URL"):
        node.ctl("numbers", "certificate", NUMBER, "--link", "http://phone.carrier.example/", *command[-2:])
    with pytest.raises(AssertionError, match="either a key or --link is required"):
        node.ctl("numbers", "certificate", NUMBER, *command[-2:])


def user(node: DevNode, folder: Path, number: str) -> OwnNumber:
    """Return a user who has a certificate for a number."""
    folder.mkdir(exist_ok=True)
    key = UserKey.make(folder / f"{number}.pem")
    certificate = certificate_of(node, key.public_key.hex(), number)
    return OwnNumber(node.url, number, ADDRESS, key=folder / f"{number}.pem", certificate=certificate)


def test_one_link_is_revoked_while_the_node_runs(node: DevNode, tmp_path: Path, tmp_path_factory) -> None:
    (file,) = tmp_path_factory.getbasetemp().glob("own[0-9]*/revoked")
    number = "+442071838799"
    stolen, other, new = (user(node, tmp_path / name, number) for name in ("stolen", "other", "new"))
    keys = {name: UserKey.read(tmp_path / name / f"{number}.pem").public_key for name in ("stolen", "new")}
    known = {NUMBER: number, "PUBLIC-KEY": keys["stolen"].hex(), "NEW-KEY": keys["new"].hex()}
    known["revoked-certificates"] = str(file)

    def revoke(command: list[str], entry: str) -> None:
        node.ctl(*(known.get(word, word) for word in command))
        wait_until(
            "the proxy learns of it",
            lambda: entry in node.client.get("/v1/calls/proxies/p").get("revoked", "").split(),
            30,
        )

    stolen.register()
    revoke(documented("ledgerctl numbers revoke-certificate .* PUBLIC")[1:], f"{number}:{link_id(keys['stolen'])}")
    assert node.client.get(f"/v1/route?callee=%2B{number[1:]}")["user"] is None
    with pytest.raises(NodeError, match="revoked"):
        stolen.register()
    other.register()
    revoke(documented("ledgerctl numbers revoke-certificate .* --all")[1:], f"{number}:*")
    with pytest.raises(NodeError, match="revoked"):
        other.register()
    new.register()

    command = [
        "numbers",
        "certificate",
        number,
        "--link",
        "https://a.example/",
        "--submit-key",
        node.home / "submit.pem",
    ]
    link, *_, last = node.ctl(*command).splitlines()
    entry = f"{number}:{link_id(bytes.fromhex(last.split()[-1]))}"
    revoke(["numbers", "revoke-certificate", link, "--file", str(file)], entry)
    for wrong, reason in ((link[:-9], "incomplete"), (number, "expected a link")):
        with pytest.raises(AssertionError, match=reason):
            node.ctl("numbers", "revoke-certificate", wrong, "--file", file)


def test_address_that_proxies_ignore_is_refused_with_the_cause(node: DevNode, tmp_path: Path) -> None:
    """The earlier registration stays. tests/browser/phone compares the rule with a real proxy's."""
    anna = user(node, tmp_path, "+442071838761")
    anna.register()
    for anna.address, cause in (
        ("sip:1001@192.0.2.7", "could be another customer's number"),
        ("anna@192.0.2.7", "as sip:name@host"),
        ("sip:anna@192.0.2.7:65536", "as sip:name@host"),
        ("sip:anna@127.0.0.1:5070", "is your carrier's proxy"),
        ("sips:anna@192.0.2.7", "not TLS"),
        ("sip:anna@192.0.2.7;user=phone", "Remove ;user=phone"),
        ("sip:_anna@192.0.2.7", "must start with a letter"),
        ("sip:+442071838761@192.0.2.7", "Add ;transport=udp"),
    ):
        with pytest.raises(NodeError, match=cause):
            anna.register()
    assert node.client.get("/v1/route?callee=%2B442071838761")["user"]["address"] == ADDRESS
    for anna.address in ("sip:+442071838761@[2001:db8::7]:5070;transport=udp", "sip:+442071838761@127.0.0.1:9"):
        anna.register()


def told(one: OwnNumber, path: str, document: dict[str, object]) -> str:
    """Return what a node says against something."""
    with pytest.raises(NodeError) as refused:
        one._post_signed(path, document)
    return refused.value.what


def test_only_the_registered_user_can_see_or_answer_its_calls(node: DevNode, tmp_path: Path) -> None:
    anna, bert = user(node, tmp_path, NUMBER), user(node, tmp_path, "+442071838751")
    with pytest.raises(TokenRefused, match="does not match the key registered for this number"):
        next(aside(anna))
    anna.register()
    bert.register()
    request = anna._subscription_request(screens=False)
    with anna._http.lines(node.url, request, 45) as lines:
        assert next(lines).startswith(b":")
        # Who saw the request cannot use it, and nobody opens the stream of somebody else's number.
        assert "invalid or expired challenge" in told(bert, "/calls", json.loads(request.body or b""))
        stolen = json.loads(bert._subscription_request(screens=False).body or b"") | {"number": NUMBER}
        assert "does not match the key" in told(bert, "/calls", stolen)
        call_id = call(node, FRIEND)
        with pytest.raises(TokenRefused, match="the signature is not from the user who was notified of this call"):
            bert.answer(call_id, is_refused=True)
        assert verdict(node, FRIEND, call_id)["refused"] is False
        # It rings, and the proxy asks again.
        assert anna.answer(call_id, is_refused=True) is True
        assert verdict(node, FRIEND, call_id)["refused"] is True
        again = user(node, tmp_path / "new", NUMBER)
        again.register()
        assert any(line == b'data: {"event":"replaced"}\n' for line in lines)
    with pytest.raises(NotFound, match="has not notified any user about this call"):
        anna.answer("00" * 16, is_refused=True)


def test_user_record_is_accepted_only_if_it_matches_the_call(node: DevNode, tmp_path: Path) -> None:
    """A call between two customers of one carrier: both hear of it, and neither can make more of it than it was."""
    anna, bert = user(node, tmp_path, NUMBER), user(node, tmp_path, "+442071838751")
    anna.register()
    bert.register()
    document = json.dumps({"caller": NUMBER, "callee": "+442071838751"}).encode()
    one, other = (str(node.client.post("/v1/calls", document, content_type="application/json")["id"]) for _ in "12")
    end_ms = anna.get("/v1/registrations/own/challenge")["now_ms"]

    def record(who: OwnNumber, call_id: str, **changes: object) -> dict[str, object]:
        """Return a record of the call, signed by a user."""
        facts = {"setup_ms": end_ms - 9, "answer_ms": end_ms - 8, "end_ms": end_ms, "sip_code": 200} | changes
        private = PrivatePart({"caller": NUMBER, "callee": str(facts.pop("callee", "+442071838751"))})
        head = {"service": "webrtc", "leg": "originating", "party_commitment": private.commitment}
        made = CallRecord(**{**head, "call_commitment": call_id, **facts})
        signature = who.key.sign("userrecord", [who.chain_id, bytes.fromhex(call_id), protocol_values(made)])
        revealed = private.revealed(["caller", "callee"])
        return {"id": call_id, "record": msgspec.to_builtins(made), "signature": signature, "revealed": revealed}

    assert "has not reported the end of this call" in told(anna, "/record", record(anna, one))
    node.client.get(f"/v1/calls/{one}/answered")
    for call_id, sip_code in ((one, 200), (other, 486)):
        node.client.get(f"/v1/calls/{call_id}/ended?sip_code={sip_code}")
    assert "this call was not answered" in told(anna, "/record", record(anna, other))
    long_ago = {"setup_ms": end_ms - 50_000, "answer_ms": end_ms - 50_000}
    assert "the recorded duration exceeds the duration of the call" in told(
        anna, "/record", record(anna, one, **long_ago)
    )
    assert "is not from the user" in told(bert, "/record", record(bert, one))
    assert "has not notified any user about this call" in told(bert, "/record", record(bert, one, leg="terminating"))
    # Nor does a receipt show that she called somebody else.
    assert "the numbers do not match this call" in told(anna, "/record", record(anna, one, callee=FRIEND))
    unseen = {name: value for name, value in record(anna, one).items() if name != "revealed"}
    assert "must be a non-empty array" in told(anna, "/record", unseen)
    energy = Energy(
        method="metered", boundary="core", device_mj=1, network_mj=0, server_mj=0, pue_milli=1000, grid_zone="GB",
        intensity_mg_per_kwh=1, intensity_table="ember-2026", co2_ug=0,
    )  # fmt: skip
    assert "a user's record cannot have energy" in told(anna, "/record", record(anna, one, energy=energy))
    # The record has no mark, like those of earlier clients.
    assert anna._post_signed("/record", record(anna, one))["outcome"] == "stored"
    assert "a different record of this call" in told(anna, "/record", record(anna, one, call_commitment="11" * 16))


def test_a_program_proves_a_call_that_it_has_signed(node: DevNode, tmp_path: Path) -> None:
    anna = user(node, tmp_path, NUMBER)
    anna._genesis = read_genesis(node.home / "genesis.json")
    anna.register()
    document = json.dumps({"caller": NUMBER, "callee": FRIEND}).encode()
    call_id = str(node.client.post("/v1/calls", document, content_type="application/json")["id"])
    node.client.get(f"/v1/calls/{call_id}/answered")
    node.client.get(f"/v1/calls/{call_id}/ended?sip_code=200")
    end_ms = anna.get("/v1/registrations/own/challenge")["now_ms"]
    call = JointCall(
        id=call_id,
        caller=NUMBER[1:],
        callee=FRIEND[1:],
        setup_ms=end_ms - 9,
        answer_ms=end_ms - 8,
        end_ms=end_ms,
        sip_code=200,
        released_by="caller",
        caller_measured=None,
        callee_measured=None,
    )
    certificate = read_certificate(anna._certificate, hash_number(anna.chain_id, anna.digits), anna.key)
    signature = sign_joint_call(call, "caller", key=anna.key, certificate=certificate, chain_id=anna.chain_id)
    receipt = anna.prove_call(call_id, SignedCall(call=call, signatures=[signature]))
    assert receipt.revealed["callee"] == FRIEND
    query = f"from={call.setup_ms}&until={call.setup_ms + 1}"
    assert [each["is_user_record"] for each in node.client.get(f"/v1/records?{query}")["records"]] == [True]
    total = node.client.get(f"/v1/records/figures?{query}")["total"]
    assert (total["records"], total["user_records"]) == (0, 1)
    assert describe_signatures(verify_receipt(receipt.data, node.genesis()), node.genesis()) == [
        f"the caller signed the call; a key of dev certified {NUMBER}",
        "the callee did not sign the call",
    ]


def aside(one: OwnNumber) -> Iterator[bytes]:
    """Yield the lines of a stream without registering before."""
    with one._http.lines(one.url, one._subscription_request(screens=False), 45) as lines:
        yield from lines


def test_stolen_or_expired_certificates_and_wrong_times_are_refused(node: DevNode, tmp_path: Path) -> None:
    anna = user(node, tmp_path, NUMBER)
    thief = UserKey.make(tmp_path / "thief.pem")
    number, now_ms = hash_number(anna.chain_id, anna.digits), anna.get("/v1/registrations/own/challenge")["now_ms"]
    certificate = read_certificate(anna._certificate, number, anna.key)
    with pytest.raises(WrongArgument, match="for a different key"):
        read_certificate(anna._certificate, number, thief)
    ended = user(node, tmp_path, "+442071838752")
    ended._certificate = msgspec.json.encode(json.loads(ended._certificate) | {"until_ms": now_ms})  # type: ignore[arg-type]
    with pytest.raises(WrongArgument, match="the certificate has expired"):
        ended.register()

    def said(key: UserKey, from_ms: int) -> str:
        until_ms = from_ms + 3_600_000
        made = sign_registration(
            anna.chain_id, anna.digits, ADDRESS, certificate, key, from_ms=from_ms, until_ms=until_ms
        )
        return told(anna, "", {"registration": made})

    assert "not signed by the user's key" in said(thief, now_ms)
    assert "the start time is in the future" in said(anna.key, now_ms + 600_000)
    assert "the registration must expire within the next hour" in said(anna.key, now_ms - 7_200_000)
