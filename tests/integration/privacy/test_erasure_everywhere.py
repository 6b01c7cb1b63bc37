"""After an erasure, no file of a node, an agent or a later backup has the number, however its calls came in."""

import asyncio
import hashlib
import json
import socket
import struct
import time
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest
from harness.warm_start import run_program

from ledgerd.setup.config.options import load_agent_config
from ledgerd.setup.free_ports import free_ports
from tests.integration.agent.agent_kit import running_agent
from tests.integration.database_kit import PostgreSQL, missing_programs
from tests.integration.development_node import development_node
from tests.integration.privacy.kit import forms, post, read_files
from tests.kits.waiting import until
from tests.ledgerd.base.kafka.stand_in import TOPIC, Cluster

ANNA, BYSTANDER, CALLEE = "+442079460101", "+442079460199", "+12125550142"
RADIUS_SECRET = "testing123"
END_S = int(time.time()) - 70
MAPPING = """
[call]
call_id = "id"
caller = "src"
callee = "dst"
setup = { column = "start", time = "%Y-%m-%d %H:%M:%S" }
answer = { column = "start", time = "%Y-%m-%d %H:%M:%S" }
talk = "seconds"
sip_code = { constant = 200 }
"""


def cdr(name: str, caller: str = ANNA, **changes: str) -> dict[str, str]:
    times = {"start_time": f"{END_S - 30}.000", "end_time": f"{END_S}.000"}
    parties = {"from": f"sip:{caller}@a.example", "to": f"sip:{CALLEE}@b.example"}
    return {"call_id": name, "from_tag": "a", "sip_code": "200", **times, **parties, **changes}


def line(name: str) -> bytes:
    return json.dumps(cdr(name)).encode() + b"\n"


def hep(start: str, call_id: str, cseq: str) -> bytes:
    """Return a SIP message of Anna's call as a HEP 3 packet."""
    is_invite, is_request = "INVITE" in cseq, not start.startswith("SIP")
    to_tag = "" if is_invite and is_request else ";tag=b"
    message = (
        f"{start}\r\nVia: SIP/2.0/UDP 192.0.2.50;branch=z9hG4bK{call_id}{cseq[0]}\r\n"
        f"From: <sip:{ANNA}@a.example>;tag=a\r\nTo: <sip:{CALLEE}@b.example>{to_tag}\r\n"
        f"Call-ID: {call_id}\r\nCSeq: {cseq}\r\nContent-Length: 0\r\n\r\n"
    )
    ends = [socket.inet_aton("192.0.2.50"), socket.inet_aton("127.0.0.1")][:: 1 if is_request else -1]
    seconds = struct.pack(">I", int(time.time()) - 5 * is_invite)
    chunks = {3: ends[0], 4: ends[1], 7: b"\x13\xc4", 8: b"\x13\xc4", 9: seconds, 11: b"\1", 15: message.encode()}
    body = b"".join(struct.pack(">HHH", 0, kind, len(value) + 6) + value for kind, value in chunks.items())
    return b"HEP3" + struct.pack(">H", len(body) + 6) + body


def answered(call_id: str) -> list[bytes]:
    return [hep(start, call_id, "1 INVITE") for start in (f"INVITE sip:{CALLEE}@b.example SIP/2.0", "SIP/2.0 200 OK")]


def bye(call_id: str) -> bytes:
    return hep(f"BYE sip:{CALLEE}@b.example SIP/2.0", call_id, "2 BYE")


def radius_stop() -> bytes:
    """Return the Accounting-Request with which a gateway reports the end of Anna's call."""
    numbers = {40: 2, 46: 30, 55: END_S}
    attributes = {31: ANNA.encode(), 30: CALLEE.encode(), 44: b"radius"} | {
        k: v.to_bytes(4) for k, v in numbers.items()
    }
    body = b"".join(bytes([kind, len(value) + 2]) + value for kind, value in attributes.items())
    head = struct.pack(">BBH", 4, 1, 20 + len(body))
    return head + hashlib.md5(head + bytes(16) + body + RADIUS_SECRET.encode(), usedforsecurity=False).digest() + body


def send(port: int, *packets: bytes) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        for packet in packets:
            sender.sendto(packet, ("127.0.0.1", port))


def files_with(number: str, folder: Path) -> list[str]:
    """Return the files that have the last digits of a number as text, UTF-16, hex or base64."""
    needles = forms(number[-9:].encode())
    files = read_files(folder.rglob("*"))
    return sorted(str(path.relative_to(folder)) for path, data in files.items() if any(one in data for one in needles))


@pytest.fixture
def database():
    """The address of a table with one of Anna's calls; None if PostgreSQL is not installed."""
    if missing_programs(PostgreSQL):
        yield None
        return
    with closing(PostgreSQL()) as server:
        server.start()
        server.add_reader()
        start = datetime.fromtimestamp(END_S - 30, UTC).strftime("%Y-%m-%d %H:%M:%S")
        server.make_database(
            "calls",
            "CREATE TABLE calls (id serial PRIMARY KEY, src text, dst text, start text, seconds int)",
            f"INSERT INTO calls (src, dst, start, seconds) VALUES ('{ANNA}', '{CALLEE}', '{start}', 30)",
        )
        yield server.address(table="calls")


class Carrier:
    """A node and an agent in ``services``, and the files of their platforms beside it."""

    def __init__(self, folder: Path, database: str | None) -> None:
        self.services = folder / "services"
        self.spool, self.dev = self.services / "spool", self.services / "data" / "dev"
        self.hep_port, self.radius_port = free_ports(2)
        (self.services / "in").mkdir(parents=True)
        (self.services / "in" / "calls.json").write_bytes(line("folder"))
        (folder / "followed.json").write_bytes(line("followed"))
        (folder / "clients").write_text(f"127.0.0.1 {RADIUS_SECRET}\n")
        (folder / "mapping.toml").write_text(MAPPING)
        self.config = folder / "agent.toml"
        self.config.write_text(f"""
            region = "GB"
            listen = "127.0.0.1:0"
            spool = "{self.spool}"
            genesis = "{self.dev}/genesis.json"
            submit_key = "{self.dev}/submit.pem"
            member_secret = "{self.dev}/secret"
            token_file = "{self.dev}/token"
            ingest_tokens = "{self.dev}/tokens.json"
            sources.radius.join_wait_s = 0
            sources.mapped.pbx.file = "{folder}/mapping.toml"
            watch.folder = {{ source = "kamailio", directory = "{self.services}/in", settle_s = 0, then = "delete" }}
            watch.followed = {{ source = "kamailio", follow = "{folder}/followed.json" }}
            watch.topic = {{ source = "kamailio", topic = "kafka://127.0.0.1:9092/{TOPIC}" }}
            watch.mirror = {{ hep = "127.0.0.1:{self.hep_port}" }}
            watch.gateway = {{ radius = "127.0.0.1:{self.radius_port}", clients = "{folder}/clients" }}
            {f'watch.table = {{ source = "pbx", database = "{database}" }}' if database else ""}
        """)

    def vault(self, service: Path, *command: object) -> tuple[int, str]:
        places = ("--vault", service / "vault", "--member-secret", self.dev / "secret", "--config", self.config)
        done = run_program("ledgerd.cli.ledgerctl", "vault", *command, "--subject", ANNA, *places)
        return done.returncode, done.stdout + done.stderr

    def backup(self, service: Path, into: Path) -> Path:
        packed = into.with_suffix(".backup")
        for command in (("backup", service, packed), ("restore", packed, into)):
            done = run_program("ledgerd.cli.ledgerctl", *command)
            assert done.returncode == 0, done.stderr
        return into


@pytest.mark.timeout(120)
async def test_no_file_has_an_erased_number(tmp_path, database, monkeypatch, capfd, caplog):
    carrier, kafka = Carrier(tmp_path, database), Cluster()
    kafka.put(0, line("kafka"))
    monkeypatch.setattr("ledgerd.agent.program.agent_sources.make_consumer", lambda *_: kafka.open())
    monkeypatch.setattr("ledgerd.agent.program.ledger_agent.STOP_S", 0.3)
    services, spool, data = carrier.services, carrier.spool, carrier.services / "data"
    records = 6 + bool(database)
    with development_node(services) as (node, token, _):
        config = load_agent_config({"nodes": node}, {}, carrier.config)
        assert post(f"{node}/v1/ingest/kamailio", token, cdr("node"))[0] == 201
        assert post(f"{node}/v1/calls/announce", token, {"caller": ANNA, "callee": CALLEE, "call_id": "x"})[0] == 200
        async with running_agent(config) as (agent, listen):
            documents = [cdr("post"), cdr("bad", end_time="never"), cdr("other", BYSTANDER, end_time="never")]
            assert (await asyncio.to_thread(post, f"http://{listen}/v1/ingest/kamailio", token, documents))[0] == 422
            await until(lambda: agent.build_counters.built >= 3)
            await kafka.rebalance()
            send(carrier.hep_port, *answered("ended"), *answered("open"), bye("ended"))
            send(carrier.radius_port, radius_stop())
            await until(lambda: agent.delivery_counters.final == records)
        before = carrier.backup(spool, tmp_path / "before")
        assert files_with(ANNA, services) == ["spool/dead/letters.jsonl"]

        _, said = carrier.vault(spool, "shred", "--reason", "request 1")
        assert f"{records} records of this subject erased\n1 dead letter deleted" in said
        assert "1 mirrored call still in progress" in said
        meanwhile = carrier.backup(spool, services / "meanwhile")
        assert files_with(ANNA, services) == []
        status, said = carrier.vault(spool, "verify")
        assert (status, said.count("LEFT"), f"{tmp_path}/followed.json has the data" in said) == (1, 2, True)

        async with running_agent(config) as (agent, _):
            await until(lambda: send(carrier.hep_port, bye("open")) or agent.delivery_counters.final == 1)
    (tmp_path / "followed.json").unlink()
    for service in (spool, data):
        assert carrier.vault(service, "shred", "--reason", "request 1")[1].startswith("1 record of this subject")
        later = carrier.backup(service, services / f"later-{service.name}")
        status, said = carrier.vault(service, "verify", "--backup", later)
        assert status == 0, said
    assert files_with(ANNA, services) == []
    assert "later-spool/dead/letters.jsonl" in files_with(BYSTANDER, services)
    assert f"LEFT {before}: 2 CDRs" in carrier.vault(spool, "verify", "--backup", before)[1]
    assert f"LEFT {meanwhile}: 1 CDR" in carrier.vault(spool, "verify", "--backup", meanwhile)[1]
    assert ANNA[-9:] not in "".join(capfd.readouterr()) + caplog.text
