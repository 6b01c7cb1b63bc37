"""Documents of each platform, and the check that their records are valid."""

import json
from pathlib import Path

from ledger.cdr import CallRecord, read_record
from ledger.codec import encode
from ledger.genesis import VERSION_NEWEST
from ledger.rules.record_flags import flags_of
from ledger.rules.ruleset import RuleSet, default_rule_set_pin
from ledgerd.cdr.platforms import registry
from ledgerd.cdr.platforms.base import Adapter
from ledgerd.cdr.platforms.mapping.adapter import MappedAdapter, read_mapping
from ledgerd.cdr.platforms.quality.rtcp_xr import make_rtcp_xr
from ledgerd.cdr.platforms.quality.vq_report import make_vq_report
from ledgerd.records.builder import BuiltRecord
from tests.ledgerd.cdr.platforms.asterisk.kit import CUSTOM_COLUMNS
from tests.ledgerd.cdr.platforms.quality.kit import VALUES

FIXTURES = Path(__file__).parents[1] / "fixtures"
RULES = RuleSet(default_rule_set_pin("lifecycle", VERSION_NEWEST), carbon_basis="lifecycle")


def holds(built: BuiltRecord) -> CallRecord:
    """Return the record after a way over the wire, having held it against bounds and rules; flags refuse nothing."""
    record = read_record(encode(built.record))
    assert record == built.record
    assert RULES.check_record(record) is None
    flags_of(record)
    return record


def made(name: str, **options: object) -> Adapter:
    return registry.ADAPTER_FACTORIES[name](options)


def preset(name: str) -> MappedAdapter:
    return MappedAdapter(read_mapping("pbx", None, name, "Europe/Vienna"))


KAMAILIO, RTPENGINE, RTCP_XR = made("kamailio"), made("rtpengine"), make_rtcp_xr({})
VIENNA = {"timezone": "Europe/Vienna"}
ADDED = ["sip_status", "src_ip", "hangupsource"]
"""Columns that docs/connect/asterisk.md has beside the older ones."""
ASTERISK_22 = made("asterisk", columns=[*CUSTOM_COLUMNS[:22], *ADDED, *CUSTOM_COLUMNS[22:], "announcement"])
READ_BY: dict[str, tuple[Adapter, ...]] = {
    "asterisk/Master.csv": (made("asterisk", **VIENNA), preset("asterisk")),
    "asterisk/Master-22-groups.csv": (made("asterisk"), preset("asterisk")),
    "asterisk/Master-22-answered-first.csv": (made("asterisk", trunks=["PJSIP/lab-*"]),),
    "asterisk/cdr_custom.csv": (made("asterisk", columns=CUSTOM_COLUMNS),),
    "asterisk/cdr_custom-22.csv": (ASTERISK_22,),
    "asterisk/cdr_custom-22-carriers.csv": (ASTERISK_22,),
    "asterisk/cdr.jsonl": (made("asterisk-json", **VIENNA),),
    "cucm/cdr_StandAloneCluster_01_202611211506_17": (made("cucm-cdr"), preset("cucm")),
    "cucm/cmr_StandAloneCluster_01_202611211506_18": (made("cucm-cmr"),),
    "freeswitch/a-leg-plain-values.cdr.json": (made("freeswitch"),),
    "freeswitch/a-leg.cdr.json": (made("freeswitch"),),
    "freeswitch/a-leg.cdr.xml": (made("freeswitch-xml"),),
    "freeswitch/b-leg.cdr.json": (made("freeswitch"),),
    "freeswitch/b-leg.cdr.xml": (made("freeswitch-xml"),),
    "freeswitch/busy.cdr.json": (made("freeswitch"),),
    "freeswitch/busy.cdr.xml": (made("freeswitch-xml"),),
    "freeswitch/cancelled.cdr.json": (made("freeswitch"),),
    "hep/cdrs.jsonl": (made("hep"),),
    "hep/kamailio-5.6.3-cdrs.jsonl": (KAMAILIO,),
    "kamailio-5.6.3-acc_json-cdr.jsonl": (KAMAILIO,),
    "kamailio-5.6.3-acc_json-transactions.jsonl": (made("kamailio-acc"),),
    "kamailio-5.6.3-expired-dialog.json": (KAMAILIO,),
    "mapped/3cx-cdr.log": (preset("3cx"),),
    "mapped/Master.csv": (preset("asterisk"),),
    "opensips/cdrs.jsonl": (made("opensips"),),
    "opensips/events.jsonl": (made("opensips"),),
    "radius/accounting.jsonl": (made("radius"),),
    "rtcp-reports.json": (RTCP_XR,),
    "rtpengine-10.5.3-query-no-rtcp.json": (RTPENGINE,),
    "rtpengine-10.5.3-query.json": (RTPENGINE,),
    "rtpengine-13-query.json": (made("rtpengine", generation=13),),
    "sip-lab-run.json": (KAMAILIO, RTPENGINE),
    "sip-lab-run-debian-13.json": (KAMAILIO, RTPENGINE),
    "sip-lab-run-rtpengine-26.json": (
        KAMAILIO,
        made("rtpengine", generation=13),
    ),
    "streaming/access.log": (made("cmcd", ladder={"3200": "1280x720 25", "1200": "960x540 25"}),),
    "streaming/p1203.json": (made("player"),),
    "streaming/player.json": (made("player"),),
    "streaming/shaka.json": (made("player"),),
    "vq-reports/desk-phone.txt": (make_vq_report({}),),
    "vq-reports/interval.txt": (make_vq_report({}),),
    "vq-reports/rfc6035-session.txt": (make_vq_report({}),),
    "vq-reports/web-client-without-mos.txt": (make_vq_report({}),),
    "rtcp-xr": (RTCP_XR,),
}
"""The adapters that read each fixture; the last is no file."""


def bodies_of(name: str, adapter: Adapter) -> list[bytes]:
    """Return what a platform posts, from a fixture."""
    if name == "rtcp-xr":
        return [json.dumps({"call-id": "c", **VALUES}).encode()]
    body = (FIXTURES / name).read_bytes()
    if name.startswith("sip-lab-run"):
        run = json.loads(body)
        answers = [{**call["rtpengine"], "call-id": call["call_id"]} for call in run["calls"] if call["rtpengine"]]
        return [json.dumps(run["cdrs"] if adapter is KAMAILIO else answers).encode()]
    if name.startswith("rtpengine-"):
        return [json.dumps({**json.loads(body), "call-id": "c"}).encode()]
    return body.splitlines() if name.endswith(".jsonl") else [body]


CASES = [(name, adapter) for name, adapters in READ_BY.items() for adapter in adapters]
