"""The tables of ``calls.duckdb`` in format 2."""

from ledgerd.carrier.billing.legs.database_schema import RECORD_COLUMNS

_PRICE = "DECIMAL(18, 4)"
SCHEMA = f"""
CREATE TABLE about (format INTEGER, chain_id VARCHAR, member VARCHAR, height BIGINT, time_ms BIGINT, wait_ms BIGINT,
    last_id BIGINT);
CREATE TABLE record ({", ".join(f"{name} {kind}" for name, kind in RECORD_COLUMNS.items())},
    is_open BOOLEAN, price {_PRICE}, destination VARCHAR, currency VARCHAR);
CREATE TABLE settled (partner VARCHAR, outcome VARCHAR, why VARCHAR, direction VARCHAR, start_ms BIGINT, prefix VARCHAR,
    destination VARCHAR, talk_ms_ours BIGINT, talk_ms_theirs BIGINT, price_ours {_PRICE}, price_theirs {_PRICE},
    currency VARCHAR, record_ours VARCHAR, record_theirs VARCHAR, agreement BIGINT, found_ms BIGINT, trunk VARCHAR);
"""
