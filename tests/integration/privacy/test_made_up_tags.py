"""A vault does not keep a sensitive number that is in a made-up From tag, and the call keeps its identity."""

from datetime import UTC, datetime, timedelta

import pytest
from harness.earlier_releases import RELEASES

from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.records.vault.vault import Vault
from tests.integration.legs.kit import ADDRESSES, DAY, REAL_DAY, Carrier
from tests.integration.node.recording_kit import RecordingNode
from tests.integration.service.virtual_kit import virtual_carrier
from tests.kits.unpacking import install_release

HELPLINE = "08081961234"
CONFIG = f'region = "GB"\n[sensitive]\nnumbers = ["{HELPLINE}"]\n[sources.mapped.switch]\npreset = "astpp"\n'
ASTPP_FILE = f"""uniqueid,accountid,callerid,callednum,callstart,billseconds,disposition
call-1,7,+33199001234,{HELPLINE},{REAL_DAY} 09:00:30,70,NORMAL_CLEARING [16]
""".encode()


def asterisk_row(day, minute=0):
    start = datetime(day.year, day.month, day.day, 10, minute, 30, tzinfo=UTC)
    return {
        "src": "201",
        "dst": HELPLINE,
        "channel": f"PJSIP/patient-{minute:08x}",
        "dstchannel": f"Local/{HELPLINE}@out-{minute:08x};1",
        "lastapp": "Dial",
        "lastdata": f"Local/{HELPLINE}@out&PJSIP/202",
        "start": f"{start:%F %T}",
        "answer": f"{start + timedelta(seconds=5):%F %T}",
        "end": f"{start + timedelta(seconds=75):%F %T}",
        "billsec": "70",
        "disposition": "ANSWERED",
        "uniqueid": f"1700000000.{minute}",
        "src_ip": ADDRESSES["beta"],
    }


@pytest.mark.timeout(300)
@pytest.mark.parametrize("first_release", [None, "1.9.0"])
def test_a_node_stores_no_party_and_recognises_the_rows_again(tmp_path, first_release):
    (tmp_path / "node.toml").write_text(CONFIG)
    release = first_release and install_release(RELEASES[first_release], tmp_path / "program")

    def read():
        assert node.ask("/v1/ingest/switch", ASTPP_FILE, headers={"Content-Type": "text/csv"})[0] == 202
        assert node.ask("/v1/ingest/asterisk-json", asterisk_row(REAL_DAY))[0] == 202
        node.wait_until_drained()
        return [each["record"] for each in node.final_records()]

    with RecordingNode(tmp_path, "--config", tmp_path / "node.toml") as node:
        node.start(release=release)
        recorded = read()
        node.kill()
        node.start()
        assert (len(recorded), read()) == (2, recorded)
        assert node.get("/v1/status")["agent"]["dead_letters"] == 0
    vault = Vault(tmp_path / "data/vault", read_secret(tmp_path / "data/dev/secret"))
    try:
        views = [vault.private_view(one.record_key) for one in vault.records_before(None, 10)]
    finally:
        vault.close()
    texts = [b" ".join(field.value for field in view.fields.values()) for view in views]
    # Release 1.9 stored the tags.
    assert [HELPLINE.encode() in text or b"patient" in text for text in texts] == [bool(release)] * 2


def test_rows_that_are_resent_after_the_routers_vault_was_put_back_count_once(tmp_path):
    rows = [asterisk_row(DAY, minute) for minute in range(0, 40, 10)]
    with virtual_carrier(tmp_path, agent_config=CONFIG, kind=Carrier) as alpha:

        def deliver(some):
            alpha.post_cdrs(some, "asterisk-json")
            alpha.wait_until_idle()
            alpha.advance(60)

        alpha.add_partners()
        deliver(rows[:1])
        backup = alpha.back_up()
        deliver(rows[1:3])
        alpha.put_back(backup, "agent/vault")
        deliver(rows)
        alpha.command("resent")
        assert alpha.outcomes() == {"unpriced": (4, 4 * 70), "duplicates": (2, 2 * 70)}
        alpha.audit()
