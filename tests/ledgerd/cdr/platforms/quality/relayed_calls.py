"""Kamailio's CDRs of calls whose loss on each of the four paths is known, from a model of the relay."""


def mos_milli_at(loss_percent, rtt_ms=20):
    """Return the MOS of rtpengine 10 with 1 ms of jitter."""
    latency_ms = rtt_ms + 12
    r = 93.2 - (latency_ms / 40 if latency_ms < 160 else (latency_ms - 120) / 10) - 2.5 * loss_percent
    return 100 * int(10 * (1 + 0.035 * r + 7e-6 * r * (r - 60) * (100 - r)))


def relayed_cdr(
    setup_s, *, from_customer=0, to_customer=0, from_supplier=0, to_supplier=0, sent=(3000, 3000), rtt_ms=(10, 10)
):
    """Return a call that rings for eight seconds and lasts a minute. Losses are in percent.

    sent, rtt_ms: the packets that the customer and the supplier sent, and the round trip of each side.
    """
    cdr = {
        "call_id": f"call-{setup_s}", "from_tag": "a", "sip_code": 200, "codec_a": "PCMA/8000", "codec_b": "PCMA/8000",
        "from": "sip:+33199001234@example.com", "to": "sip:+442079460123@example.com",
        "setup_time": f"{setup_s:.3f}", "start_time": f"{setup_s + 8:.3f}", "end_time": f"{setup_s + 68:.3f}",
        "mos_more": f"rtt_leg_avg_a={1000 * rtt_ms[0]};rtt_leg_avg_b={1000 * rtt_ms[1]}",
    }  # fmt: skip
    for side, packets, lost in zip("ab", sent, (from_customer, from_supplier), strict=True):
        arrived = packets * (100 - lost) // 100
        cdr |= {f"packets_{side}": arrived, f"octets_{side}": 172 * arrived}
    paths = (from_supplier, to_customer), (from_customer, to_supplier)
    heard = [(10_000 - (100 - first) * (100 - second)) // 100 for first, second in paths]
    for suffix, loss in zip(("_a", "_b", ""), (*heard, sum(heard) // 2), strict=True):
        figures = {"mos": mos_milli_at(loss, sum(rtt_ms)) / 1000, "loss": loss, "jitter": 1, "rtt": 1000 * sum(rtt_ms)}
        cdr |= {f"{name}_{kind}{suffix}": value for name, value in figures.items() for kind in ("avg", "min", "max")}
        cdr |= {f"mos_samples{suffix}": 12, f"mos_min_at{suffix}": "0:10", f"mos_max_at{suffix}": "0:20"}
    return {name: str(value) for name, value in cdr.items()}
