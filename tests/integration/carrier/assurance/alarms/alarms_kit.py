"""A carrier that sells to beta and buys from gamma."""

import time

from tests.integration.service.whole_way_kit import Service, speed_up

BETA, GAMMA = "192.0.2.20", "192.0.2.30"
SOMALIA, FRANCE, BRITAIN = "25271123450", "33612345678", "442079460123"


class Alarmed(Service):
    """Calls to France cost 0.10 a minute more than they are sold for."""

    def __init__(self, folder, monkeypatch):
        super().__init__(folder, "alpha")
        speed_up(monkeypatch)
        monkeypatch.setattr("ledgerd.carrier.assurance.traffic.service.traffic_upkeep.UPDATE_INTERVAL_S", 0.5)
        monkeypatch.setattr("ledgerd.carrier.assurance.alarms.watch.POLL_S", 0.5)
        self.carrier.agent_config.write_text('region = "GB"\n')
        for name, trunk, option, france in (("beta", BETA, "--prices", 0.1), ("gamma", GAMMA, "--their-prices", 0.2)):
            rates = "44,UK,0.01", "252,Somalia <b>&</b>,0.8", f"336,France mobile,{france}"
            deck = folder / f"{name}.csv"
            deck.write_text(
                "prefix,destination,rate,increment,currency\n" + "".join(f"{row},1/1,EUR\n" for row in rates)
            )
            self.command("partner", "add", name, "--trunk", trunk, option, deck)

    def calls(self, count, to, seconds, *, ago_s=5, apart_s=7):
        ends = [time.time() - ago_s - apart_s * number for number in range(count)]
        common = {"from_tag": "a", "sip_code": "200", "to": f"sip:+{to}@example.com", "src_ip": BETA, "dst_ip": GAMMA}
        times = (
            {"call_id": str(end), "start_time": str(int(end) - seconds), "end_time": str(int(end))} for end in ends
        )
        self.send([common | each for each in times])

    def tasks(self):
        listed = self.request("GET", "/v1/alarms")
        assert listed["failures"] == []
        return {alarm["event"]: alarm["amount"] for alarm in listed["alarms"] if alarm["needs_action"]}
