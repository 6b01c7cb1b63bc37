"""Samples and helpers that several test files share."""

VALUES = {
    "loss_rate": 13,
    "discard_rate": 5,
    "burst_density": 128,
    "gap_density": 2,
    "burst_duration": 120,
    "gap_duration": 9000,
    "round_trip_delay": 85,
    "end_system_delay": 60,
    "signal_level": -21,
    "noise_level": -64,
    "rerl": 55,
    "gmin": 16,
    "r_factor": 82,
    "ext_r_factor": 127,
    "mos_lq": 41,
    "mos_cq": 40,
    "rx_config": 0b1011_0000,
    "jb_nominal": 40,
    "jb_maximum": 80,
    "jb_abs_max": 200,
}
