"""A G.711 call gets the same MOS from a capture, from the figures in a CDR, and from ``ledgerctl mos``."""

import io
import json

import pytest
from typer.testing import CliRunner

from ledgerd.cdr.files.document_reader import read_documents
from ledgerd.cdr.platforms.asterisk.adapter import make_asterisk
from ledgerd.cdr.platforms.mapping.adapter import MappedAdapter, read_mapping
from ledgerd.cli.ledgerctl import app
from tests.ledgerd.cdr.captures.impaired_calls import Script, Way, mos_of, record_of

RTT_MS = 80
MAPPING = """[call]
call_id = "id"
caller = "src"
callee = "dst"
answer = { column = "start", time = "%Y-%m-%d %H:%M:%S" }
talk = "billsec"
sip_code = { constant = 200 }
codec = "codec"
[[quality]]
observer = "caller"
rtt = "rtt"
jitter = "jitter"
loss = "loss"
"""
CALL = "+442079460101,+12025550141,2026-11-21 10:00:00,600,PCMA"


def rate(adapter, text):
    ((found,),) = (chunk.found for chunk in read_documents(adapter, io.BytesIO(text.encode()).read))
    return mos_of(adapter.parse(found.document))


@pytest.mark.parametrize("loss", [0.01, 0.02, 0.05])
def test_all_sources_rate_the_same_call_alike(tmp_path, loss):
    captured = Script(seconds=60, to_caller=Way(loss), rtt_ms=RTT_MS).captured()
    percent = record_of(captured).quality.mean.loss_ppm / 10_000
    assert percent == pytest.approx(100 * loss, rel=0.5)

    (tmp_path / "pbx.toml").write_text(MAPPING)
    mapped = MappedAdapter(read_mapping("pbx", str(tmp_path / "pbx.toml"), None))
    columns = ["src", "dst", "start", "billsec", "codec", "answer", "end", "disposition", "uniqueid", "quality"]
    # Asterisk's own score has fallen with the call's length.
    statistics = f"rxjitter=0.001;txcount=30000;rlp={round(300 * percent)};rtt={RTT_MS / 1000};avgtxmes=25"
    asterisk_row = f"{CALL},2026-11-21 10:00:00,2026-11-21 10:10:00,ANSWERED,1795255200.1,{statistics}\n"
    words = ["mos", "--codec", "G.711", "--rtt", str(RTT_MS), "--jitter", "1", "--loss", f"{percent:.2f}", "--json"]
    scores = {
        "mapping": rate(mapped, f"src,dst,start,billsec,codec,id,rtt,jitter,loss\n{CALL},a,{RTT_MS},1,{percent}\n"),
        "asterisk": rate(make_asterisk({"columns": columns}), asterisk_row),
        "command": json.loads(CliRunner().invoke(app, words).output)["mos_milli"] / 1000,
    }
    assert scores == dict.fromkeys(scores, pytest.approx(mos_of(captured), abs=0.02))
