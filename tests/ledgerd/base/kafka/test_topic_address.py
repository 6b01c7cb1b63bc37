"""Addresses of topics, as operators write them."""

import pytest

from ledger.errors import ConfigError
from ledgerd.base.kafka.topic_address import TopicAddress, parse_topic_address

GOOD = {
    "kafka://b1:9092/cdrs": TopicAddress(("b1:9092",), "cdrs"),
    "kafka://b1,b2:9093/calls.v2_a-b": TopicAddress(("b1:9092", "b2:9093"), "calls.v2_a-b"),
    " KAFKA://[::1]:9094, 10.0.0.1/x ": TopicAddress(("[::1]:9094", "10.0.0.1:9092"), "x"),
}
BAD = {
    "http://b1:9092/cdrs": "invalid topic address",
    "kafka://b1:9092": "the address has no topic",
    "kafka://b1:9092/": "the address has no topic",
    "kafka:///cdrs": "invalid broker address",
    "kafka://b1:x/cdrs": "invalid broker address",
    "kafka://b1,,b2/cdrs": "invalid broker address",
    "kafka://b1/a/b": "invalid topic name",
    "kafka://b1/a?group=x": "invalid topic name",
    "kafka://b1/..": "invalid topic name",
    "kafka://me:hunter2@b1/cdrs": "the address must not contain a password",
}


@pytest.mark.parametrize("text", GOOD)
def test_an_address_names_brokers_and_a_topic(text: str) -> None:
    found = parse_topic_address(text, where="--from")
    assert found == GOOD[text]
    assert parse_topic_address(str(found), where="") == found


@pytest.mark.parametrize("text", BAD)
def test_invalid_topic_address_is_refused(text: str) -> None:
    with pytest.raises(ConfigError) as error:
        parse_topic_address(text, where="--from")
    assert (error.value.what, error.value.where) == (BAD[text], "--from")
    assert "hunter2" not in error.value.sentence()
