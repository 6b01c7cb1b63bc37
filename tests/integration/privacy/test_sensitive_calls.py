"""No file of a node or agent contains the numbers of a sensitive call, or hashes of them."""

import hashlib
import hmac
import json
import re
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ledger.crypto import hash_of
from ledger.genesis import chain_id_of, genesis_from_json
from ledgerd.base.runtime.keyfile import read_key, read_secret
from ledgerd.records.vault.key_files import derive_key
from ledgerd.records.vault.vault import Vault
from tests.integration.development_node import development_node
from tests.integration.privacy.kit import post, read_files
from tests.kits.waiting import wait_until

HELPLINE, PATIENT, LAWYER, CLIENT = "448081961234", "447700900123", "442079460177", "33142685311"
SECRETLY = (HELPLINE, PATIENT, LAWYER, CLIENT)
USUAL, FRIEND = "442079460101", "33142685300"
"""Their call is as any other: what is searched for finds them."""
CONFIG = f"""
region = "GB"
[sensitive]
numbers = ["+{HELPLINE[:6]}*"]
"""


def call(name: str, caller: str, callee: str, **changes: Any) -> dict[str, Any]:
    """Return a CDR of Kamailio. The other two carry the numbers as people dial them."""
    end_s = int(time.time()) - 70
    return {
        "start_time": f"{end_s - 61}.250",
        "end_time": f"{end_s}.000",
        "call_id": f"{name}@pbx.test",
        "from_tag": name,
        "from": f"sip:+{caller}@home.test",
        "to": f"sip:+{callee}@gw.test;user=phone",
        "ruri": f"sip:0{callee[2:]}@gw.test",
        "sip_code": "200",
        **changes,
    }


def get(url: str) -> Any:
    with urllib.request.urlopen(url, timeout=20) as answer:
        return json.load(answer)


def forms_of(number: str, secrets: list[bytes]) -> Iterator[bytes]:
    """Yield the number, and beginnings of its hashes in every spelling under every secret."""
    yield number[2:].encode()
    for text in (number, f"+{number}", f"0{number[2:]}", f"sip:+{number}@home.test", f"sip:+{number}@gw.test"):
        for begin in (b"", b"party/", b"call/"):
            data = begin + text.encode()
            digests = [hashlib.sha256(data).digest(), hashlib.blake2b(data, digest_size=12).digest()]
            for secret in secrets:
                digests.append(hmac.digest(secret, data, "sha256"))
                digests.append(hashlib.blake2b(data, digest_size=12, key=secret[:64]).digest())
            for digest in digests:
                yield digest[:10]
                yield digest[:10].hex().encode()


def found_in(folder: Path, number: str, secrets: list[bytes]) -> set[str]:
    """Return the names of the files in which a telephone number stands, as text or as a hash."""
    forms = set(forms_of(number, secrets))
    return {path.name for path, data in read_files(folder.rglob("*")).items() if any(form in data for form in forms)}


def secrets_of(data: Path) -> list[bytes]:
    """Return all secrets of a member from which keyed hashes of numbers are made."""
    dev = data / "dev"
    secret = read_secret(dev / "secret")
    genesis = genesis_from_json((dev / "genesis.json").read_bytes(), where="genesis")
    key = read_key(next(dev.glob("*node*.pem")), is_dev=True)
    derived = [derive_key(secret, purpose) for purpose in ("subject", "content", "sealed")]
    return [secret, *derived, key.sign(hash_of("usual", chain_id_of(genesis)))]


@pytest.mark.timeout(120)
def test_no_file_has_the_parties_of_a_sensitive_call(tmp_path: Path) -> None:
    config, spool = tmp_path / "node.toml", tmp_path / "spool"
    config.write_text(CONFIG)
    options = ["--config", str(config), "--agent-spool", str(spool), "--agent-listen", "127.0.0.1:0"]
    with development_node(tmp_path, *options) as (node, token, log):
        wait_until("the agent listens", lambda: re.search(r"agent +(http\S+)", log.read_text()))
        (agent,) = re.findall(r"agent +(http\S+)", log.read_text())
        ingest = f"{agent}/v1/ingest/kamailio"
        listed, marked = call("listed", PATIENT, HELPLINE), call("marked", LAWYER, CLIENT, sensitive="1")
        assert post(ingest, token, [listed, marked])[0] == 202
        assert [found_in(spool, number, []) for number in SECRETLY] == [set()] * 4
        assert post(ingest, token, call("usual", USUAL, FRIEND))[0] == 202
        # The same once more, a correction, and one that cannot be read.
        assert post(ingest, token, listed)[0] == 202
        assert post(ingest, token, {**listed, "end_time": f"{time.time():.3f}"})[0] == 202
        assert post(ingest, token, {**listed, "end_time": HELPLINE})[0] == 400
        assert post(f"{node}/v1/ingest/kamailio", token, call("node", PATIENT, HELPLINE))[0] == 201
        for caller, callee in ((HELPLINE, CLIENT), (USUAL, FRIEND)):
            asked = {"caller": f"+{caller}", "callee": f"+{callee}", "call_id": "x"}
            name = json.loads(post(f"{node}/v1/calls/announce", token, asked)[1])["call"]
            for event in ("answered", "ended"):
                post(f"{node}/v1/calls/{name}", token, {"event": event})

        wait_until("all is final", lambda: get(f"{agent}/healthz")["backlog"] == 0)
        assert get(f"{agent}/healthz")["dead_letters"] == 2
        wait_until("the node's own call is final", lambda: len(get(f"{node}/v1/records")["records"]) == 4)
        records = get(f"{node}/v1/records?order=oldest")["records"]
        asked = [{"call_id": "listed@pbx.test"}, {"number": f"+{HELPLINE}"}, {"number": f"+{USUAL}"}]
        answers = [json.loads(post(f"{node}/v1/records/find", token, one)[1]) for one in asked]
        assert [len(answer["records"]) for answer in answers] == [1, 0, 1]
    assert sorted(record["setup_ms"] % 60_000 == 0 for record in records) == [False, True, True, True]
    data = tmp_path / "data"
    secrets = secrets_of(data)
    assert found_in(tmp_path, USUAL, secrets) == {"usual-calls"}
    assert [found_in(tmp_path, number, secrets) for number in SECRETLY] == [set()] * 4
    # Nor is anything of them in what the member can decrypt.
    vault = Vault(data / "vault", secrets[0])
    try:
        views = [vault.private_view(one.record_key) for one in vault.records_before(None, 10)]
    finally:
        vault.close()
    kept = [b" ".join(field.value for field in view.fields.values()) for view in views if view is not None]
    assert sum(USUAL.encode() in text for text in kept) == 1
    assert [text for text in kept if any(number[2:].encode() in text for number in SECRETLY)] == []
    assert sum(b"@pbx.test" in text for text in kept) == 4
