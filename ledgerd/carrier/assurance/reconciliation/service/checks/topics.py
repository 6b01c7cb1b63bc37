"""Checks whether the service lacks messages of its Kafka topics.

Source: docs/operate/workers.md, "Offsets and closing".
"""

from collections.abc import AsyncIterator, Iterator

from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.assurance.reconciliation.service.checks.facts import Facts
from ledgerd.carrier.billing.findings import Advice, Finding
from ledgerd.carrier.installation.reconciliation import ItemKind, Size, TopicProgress
from ledgerd.cdr.platforms.base import TIME_MS_MAX


async def find_unread_messages(facts: Facts) -> AsyncIterator[Finding]:
    """Find the messages that are unread, or were lost."""
    for topic in (await facts.read_topics()).topics:
        for finding in find_missing_messages(topic):
            yield finding


def find_missing_messages(progress: TopicProgress) -> Iterator[Finding]:
    """Yield the findings of a topic. Each message counts as one call, which may be of any partner and day."""
    topic = f"Kafka topic {progress.topic}"
    behind = [each for each in progress.partitions if each.unread]
    unread = sum(each.unread for each in behind)
    if progress.other_chains:
        others = (
            f"{format_count(len(progress.other_chains), 'other service')} (chain {', '.join(progress.other_chains)})"
        )
        group = f"the same consumer group, {progress.group}"
        text = f"an unknown number of messages in {topic} that went to {others} in {group}"
        remedy = "Give every service a new group of its own in agent.toml, this one too, and restart them"
        yield _item("shared_group", 1, text, remedy, "")
    if progress.error:
        text = f"an unknown number of unread messages in {topic} ({progress.error})"
        yield _item("unread_messages", max(unread, 1), text, "Restore the connection to Kafka", "ledgerctl doctor")
    elif behind:
        text = f"{format_count(unread, 'unread message')} in {format_count(len(behind), 'partition')} of {topic}"
        is_being_read = all(each.reader for each in behind)
        remedy = (
            "Retry in a few minutes"
            if is_being_read
            else "Check that the workers, or the service itself, are reading it"
        )
        yield _item("unread_messages", unread, text, remedy, "" if is_being_read else "ledgerctl doctor")
    if uncommitted := sum(each.uncommitted for each in progress.partitions):
        text = f"{format_count(uncommitted, 'message')} in or behind an open transaction in {topic}"
        remedy = "Retry when its producer has ended the transaction, or Kafka has aborted it"
        yield _item("uncommitted_messages", uncommitted, text, remedy, "")
    if progress.was_replaced:
        text = f"an unknown number of messages that were lost when {topic} was recreated or truncated"
        remedy = "Send the CDRs from before that again, and then confirm that"
        yield _item("expired_messages", 1, text, remedy, "ledgerctl resent")
    if progress.expired:
        text = f"{format_count(progress.expired, 'message')} that expired unread in {topic}"
        remedy = "Send the CDRs of the outage again, and then confirm that"
        yield _item("expired_messages", progress.expired, text, remedy, "ledgerctl resent")


def _item(kind: ItemKind, messages: int, text: str, remedy: str, command: str) -> Finding:
    return Finding(kind, "", 0, TIME_MS_MAX, Size(messages), advice=Advice(text, remedy, command))
