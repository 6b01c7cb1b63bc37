"""Keeps what is known of a topic when its watch is renamed or removed.

Source: docs/operate/workers.md, "Offsets and closing".
"""

from collections.abc import Collection
from pathlib import Path

from ledger.storage.durable_files import disk_errors, is_present, sync_directory
from ledgerd.agent.sources.kafka_offsets import OFFSETS_SUFFIX, offsets_file
from ledgerd.agent.sources.kafka_topic import TopicSettings
from ledgerd.agent.sources.source_gaps import SourceGaps
from ledgerd.base.runtime.spool_gap import EXPIRED_SUFFIX
from ledgerd.carrier.installation.reconciliation import TopicProgress


def follow_rename(directory: Path, settings: TopicSettings, configured: Collection[str]) -> None:
    """Give a new watch the files of a former one with the same topic. Raises StoreError.

    configured: the names of all present watches.
    """
    with disk_errors(directory):
        if is_present(own := offsets_file(directory, settings.name).path):
            return
        former = (name for name in _names_with(directory, OFFSETS_SUFFIX) if name not in configured)
        if name := next((name for name in former if _topic_of(directory, name) == settings.address.topic), ""):
            SourceGaps(directory, name).move_to(SourceGaps(directory, settings.name))
            offsets_file(directory, name).path.rename(own)
            sync_directory(directory)


def read_former_gaps(directory: Path, present: Collection[str]) -> list[TopicProgress]:
    """Return the topics that have lost messages, and are no longer read. Raises StoreError.

    present: the names of the watches that read a topic.
    """
    topics = []
    with disk_errors(directory):
        for name in _names_with(directory, EXPIRED_SUFFIX):
            gaps = SourceGaps(directory, name)
            if name not in present and (gaps.was_replaced or gaps.count_expired()):
                topic = _topic_of(directory, name) or name
                topics.append(TopicProgress(topic, [], gaps.count_expired(), "", was_replaced=gaps.was_replaced))
    return topics


def _names_with(directory: Path, suffix: str) -> list[str]:
    return sorted({path.name.partition(".")[0] for path in directory.glob(f"*{suffix}")})


def _topic_of(directory: Path, name: str) -> str:
    saved = offsets_file(directory, name).read()
    return "" if saved is None else saved.topic
