"""Posts CDRs with a good or a poor MOS to a node."""

import time
import uuid

from ledgerd.remote import Client


def post_rated_calls(client: Client, *, good: int, bad: int, age_s: int = 0) -> None:
    end_s = int(time.time()) - age_s
    call = {"from_tag": "1", "sip_code": "200", "start_time": str(end_s - 15), "end_time": str(end_s)}
    call |= {"packets_a": "750", "packets_b": "750"}
    cdrs = [call | {"call_id": uuid.uuid4().hex, "mos_avg": mos} for mos in ["4.2"] * good + ["3.1"] * bad]
    list(client.submit_each(cdrs, path="/v1/ingest/kamailio"))
