"""Late calls are reported with the time that remains of the chain's record window."""

import re

import msgspec

from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.doctor.findings import Level
from ledgerd.doctor.service_findings import examine_service
from tests.kits.carrier_kit import FAST, make_carrier, make_chain
from tests.kits.service_kit import kamailio_cdr, serving
from tests.kits.waiting import WAIT_S


def test_metrics_and_doctor_count_from_the_end_of_each_waiting_call(tmp_path):
    # Beta never starts, so there is no agreement, and nothing becomes final.
    alpha = make_carrier(tmp_path, "alpha")
    trunks = {"alpha": {"beta": {"address": "192.0.2.2"}}}
    parameters = msgspec.structs.replace(FAST, record_window_ms=36 * DAY_MS)
    make_chain(alpha, make_carrier(tmp_path, "beta"), parameters=parameters, partners=trunks)
    calls = {"at the agent": ("192.0.2.2", 34.5), "held": ("192.0.2.2", 30), "unassigned": ("192.0.2.9", 25)}
    with serving(alpha) as service:
        service.post_cdrs(
            [
                kamailio_cdr(name, "10.0.0.1", target, end_ms=now_ms() - int(days * DAY_MS))
                for name, (target, days) in calls.items()
            ]
        )

        def days_left():
            found = re.findall(r"^(\w+)_left_seconds\S* (\S+)$", service.get("/metrics"), re.MULTILINE)
            return {name: round(float(value) / 86_400, 1) for name, value in found} if len(found) == 3 else None

        assert service.until(days_left) == {
            "ledger_agent_window": 1.5,
            "ledgerd_service_window": 6,
            # It is still held then, but the only chain no longer accepts it.
            "ledgerd_service_unassigned": 11,
        }
        findings = examine_service(alpha, timeout_s=WAIT_S)
        assert {each.about: each.level for each in findings if "too old to record" in each.what} == {
            "chain beta, agent": Level.BAD,
            "beta": Level.WARN,
            "calls": Level.WARN,
        }
        assert next(each.about for each in findings if each.check == "disk") == "service"
