"""Makes the SIP messages of calls as a proxy mirrors them, each where it was seen."""

from dataclasses import dataclass, field
from typing import Any

from ledgerd.cdr.platforms.hep_cdrs import make_cdr, read_call
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.quality.rtcp_reports import pack_report
from ledgerd.cdr.sip.messages import Endpoint
from ledgerd.cdr.sip.tracker import CallTracker

START_MS = 1_798_000_000_000
PHONE, PROXY, DESK, MOBILE = (Endpoint(bytes([192, 0, 2, last]), 5060) for last in (10, 20, 31, 32))
NUMBER = "sip:+442071838750@a.example"
CALLED = "sip:+12025550123@b.example"


@dataclass
class Mirror:
    """A sender of mirrored messages, and the calls that are made of them. Times are seconds since the beginning."""

    calls: CallTracker = field(default_factory=lambda: CallTracker(is_server=PROXY.__eq__))
    call_id: str = "a84b4c76e66710"
    copies: int = 1
    """How often each message comes."""

    def send(
        self,
        start: str,
        at_s: float,
        way: tuple[Endpoint, Endpoint],
        *,
        tags: tuple[str, str] = ("near", ""),
        cseq: str = "1 INVITE",
        branch: str = "z9hG4bK-a",
        body: str = "",
        **headers: str,
    ) -> None:
        """Mirror one message. tags: of From and To. headers: with underscores for hyphens."""
        own = {"Call-ID": self.call_id, "CSeq": cseq, "Via": f"SIP/2.0/UDP 192.0.2.1;branch={branch}-{self.call_id}"}
        own |= {
            "From": f'"A; tag=no" <{NUMBER}>;tag={tags[0]}',
            "To": f"<{CALLED}>" + (f";tag={tags[1]}" if tags[1] else ""),
        }
        own |= {name.replace("_", "-"): value for name, value in headers.items()}
        text = "\r\n".join(
            [f"{start} SIP/2.0" if start[:3] != "SIP" else start, *map(": ".join, own.items()), "", body]
        )
        time_ms = START_MS + round(at_s * 1000)
        for copy in range(self.copies):
            self.calls.add_datagram(text.encode(), *way, time_ms=time_ms + copy, now_ms=time_ms + copy)

    def report(self, at_s: float, source: Endpoint, report: dict[str, Any]) -> None:
        """Mirror an RTCP report."""
        time_ms = START_MS + round(at_s * 1000)
        payload = pack_report(report)
        self.calls.add_report(self.call_id.encode(), payload, source, PROXY, time_ms=time_ms, now_ms=time_ms)

    def invite(self, at_s: float = 0, *, to: Endpoint = DESK, uri: str = CALLED, branch: str = "z9hG4bK-b") -> None:
        """Mirror an INVITE that the proxy sends on to a telephone."""
        self.send(f"INVITE {uri}", at_s, (PROXY, to), branch=branch)

    def answer(self, at_s: float, *, by: Endpoint = DESK, tag: str = "far", branch: str = "z9hG4bK-b") -> None:
        """Mirror a 200 from a telephone, and from the proxy to the caller."""
        self.send("SIP/2.0 200 OK", at_s, (by, PROXY), tags=("near", tag), branch=branch)
        self.send("SIP/2.0 200 OK", at_s + 0.001, (PROXY, PHONE), tags=("near", tag))

    def ended(self, at_s: float) -> list[SourceCall]:
        """Return the calls of which there are CDRs by then."""
        return [read_call(make_cdr(call)) for call in self.calls.pop_ended(START_MS + round(at_s * 1000))]


def seconds(call: SourceCall) -> tuple[float, float, float]:
    """Return setup, answer and end of a call in seconds since the beginning; 0 for none."""
    times = (call.setup_ms, call.answer_ms, call.end_ms)
    return tuple((time_ms - START_MS) / 1000 if time_ms else 0 for time_ms in times)
