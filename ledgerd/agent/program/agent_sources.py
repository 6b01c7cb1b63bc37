"""Creates the configured CDR sources of an agent: folders, files, topics, databases, mirrored SIP (HEP) and RADIUS.

Source: docs/connect/agent.md, "Watched files", and docs/connect/kafka.md.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from ledger.errors import ConfigError, EncodingError
from ledger.genesis import Genesis
from ledgerd.agent.sources.call_journal import CallJournal
from ledgerd.agent.sources.downtime import DowntimeMonitor
from ledgerd.agent.sources.followed_export import ExportFollower
from ledgerd.agent.sources.followed_file import FileFollower
from ledgerd.agent.sources.hep_options import HEP_OPTION, parse_hep_settings
from ledgerd.agent.sources.hep_receiver import HepReceiver, HepSettings
from ledgerd.agent.sources.kafka_offsets import SavedOffsets
from ledgerd.agent.sources.kafka_topic import KafkaTopicReader, TopicSettings, parse_topic_settings
from ledgerd.agent.sources.position_file import PositionFile
from ledgerd.agent.sources.radius_server import RadiusServer, RadiusSettings, parse_radius_settings
from ledgerd.agent.sources.watched_database import DatabaseSettings, DatabaseWatch, parse_database_settings
from ledgerd.agent.sources.watched_files import (
    FolderSettings,
    FollowedFileSettings,
    ReadFile,
    WatchedFolder,
    parse_file_watch_settings,
)
from ledgerd.agent.sources.watches import StoreDocuments, Watch, check_name
from ledgerd.agent.spool_service import SpoolService
from ledgerd.base.kafka.clients import consumer_group, import_aiokafka, make_consumer
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.base.runtime.disk_usage import warn_world_readable
from ledgerd.cdr.databases.address import DatabaseAddress
from ledgerd.cdr.files.database_cdrs import adapter_for_mapping
from ledgerd.cdr.files.document_reader import (
    DocumentChunk,
    Read,
    check_supports_growing_files,
)
from ledgerd.cdr.files.file_summary import FileObserver
from ledgerd.cdr.platforms.base import Adapter
from ledgerd.cdr.platforms.mapping.adapter import export_adapter
from ledgerd.cdr.platforms.radius import NAME as RADIUS
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.setup.config.options import IntakeOptions

FROM: Final = "from"
"""Name in logs and answers of the source that is given with ``--from``: a Kafka topic or a database."""

SourceSettings = FolderSettings | FollowedFileSettings | TopicSettings | DatabaseSettings | HepSettings | RadiusSettings
ShareTopic = Callable[[TopicSettings, Adapter], Watch]
ReadExport = Callable[[Path, str, Read], Iterator[DocumentChunk]]
"""Yields the documents of a call file, given its profile, the name of its watch, and its contents."""


def cdr_source_settings(config: IntakeOptions) -> Mapping[str, Mapping[str, Any]]:
    """Return the settings of all CDR sources by name: the sections ``watch.NAME``, and --from, --hep and --radius.

    Raises ConfigError.
    """
    return {**_settings_of_watch_and_from(config), **_hep_table(config), **_radius_table(config)}


def default_consumer_group(genesis: Genesis, member_id: str) -> str:
    """Return the Kafka consumer group that a member's separate agents on one chain share."""
    return f"ledger-agent.{genesis.name}.{member_id}"


def _hep_table(config: IntakeOptions) -> Mapping[str, Mapping[str, Any]]:
    if config.hep is None:
        if config.hep_senders or config.hep_key_file:
            raise ConfigError("only allowed with --hep HOST:PORT", where="--hep-senders, --hep-key-file")
        return {}
    if HEP_OPTION in config.watch:
        raise ConfigError("this name is reserved for --hep", where=f"watch.{HEP_OPTION}", hint="Rename the section")
    table = {HEP_OPTION: str(config.hep), "senders": [str(network) for network in config.hep_senders]}
    return {HEP_OPTION: table | ({"key_file": str(config.hep_key_file)} if config.hep_key_file else {})}


def _radius_table(config: IntakeOptions) -> Mapping[str, Mapping[str, Any]]:
    if config.radius is None:
        return {}
    if RADIUS in config.watch:
        raise ConfigError("this name is reserved for --radius", where=f"watch.{RADIUS}", hint="Rename the section")
    clients = {"clients": str(config.radius_clients)} if config.radius_clients else {}
    return {RADIUS: {"radius": str(config.radius), **clients}}


def _settings_of_watch_and_from(config: IntakeOptions) -> Mapping[str, Mapping[str, Any]]:
    """Return the settings in the sections ``watch.NAME``, and those of the topic or database that ``--from`` names."""
    if config.from_ is None:
        if config.source:
            raise ConfigError("only allowed with --from", where="--source", hint="Add --from kafka://HOST:PORT/TOPIC")
        return config.watch
    if FROM in config.watch:
        raise ConfigError(
            "this name is reserved for the source in --from", where=f"watch.{FROM}", hint="Rename the section"
        )
    if isinstance(config.from_, DatabaseAddress):
        return {**config.watch, FROM: {"source": config.source, "database": str(config.from_)}}
    if not config.source:
        expected = "a platform or mapping name"
        raise ConfigError("required when reading from a topic", where="--source", expected=expected)
    return {**config.watch, FROM: {"source": config.source, "topic": str(config.from_)}}


class ConfiguredSources:
    """The CDR sources in the configuration, checked before the agent starts."""

    def __init__(
        self,
        tables: Mapping[str, Mapping[str, Any]],
        adapters: Adapters,
        kafka_config: Path | None,
        read_export: ReadExport | None = None,
    ) -> None:
        """Check the settings of the sources (``tables``, by name). Raises ConfigError.

        kafka_config: file with the access data for Kafka clusters.
        read_export: required to open a watch that has a profile.
        """
        self._settings = [_parse_source(name, table) for name, table in tables.items()]
        self._built_in = adapters.built_in
        self._by_name = by_name = adapters.by_name
        # Errors are reported at the start.
        for one in self._settings:
            if isinstance(one, DatabaseSettings):
                adapter_for_mapping(one.source, by_name, where=f"watch.{one.name}.source")
            elif not isinstance(one, HepSettings):
                adapter_for(one, by_name)
        warn_world_readable(map(_secret_file, self._settings, tables.values(), strict=True))
        self._kafka_config = kafka_config
        self._read_export = read_export
        if any(isinstance(one, TopicSettings) for one in self._settings):
            # Checked again for each connection; here to report errors at the start.
            import_aiokafka()
            consumer_group(kafka_config, "")

    @property
    def names(self) -> list[str]:
        """The name of each source."""
        return [source.name for source in self._settings]

    def open(
        self,
        agent: SpoolService,
        group: str,
        share_topic: ShareTopic | None = None,
        observer: FileObserver | None = None,
    ) -> list[Watch]:
        """Open and return the sources, which then pass their CDRs to ``agent``.

        group: the default consumer group. Agents in one group share the messages of a topic.
        share_topic: opens a topic that workers may read.
        observer: is told about watched files.
        """
        return [self._open_source(one, agent, group, share_topic, observer) for one in self._settings]

    def _open_source(
        self,
        source: SourceSettings,
        agent: SpoolService,
        default_group: str,
        share_topic: ShareTopic | None,
        observer: FileObserver | None,
    ) -> Watch:
        keep = partial(agent.intake.keep, sender=f"the watch {source.name}")
        positions = agent.directory / "watch"
        if isinstance(source, DatabaseSettings):
            chosen = {name: adapter for name, adapter in self._by_name.items() if name == source.source}
            return DatabaseWatch(
                source, {**self._built_in, **chosen}, keep, directory=positions, history_ms=agent.history_ms
            )
        if isinstance(source, HepSettings | RadiusSettings):
            # The agent writes these documents itself, so a mapping of the same name does not apply.
            adapter = self._built_in[HEP_OPTION if isinstance(source, HepSettings) else RADIUS]
            # A port has no position that would show later that it has left the configuration. A full disk must not
            # stop the start.
            with suppress(OSError):
                PositionFile(positions / f"{source.name}.port.json", int).write(source.port)
        else:
            adapter = adapter_for(source, self._by_name)
        if isinstance(source, FolderSettings | FollowedFileSettings) and source.profile is not None:
            assert self._read_export is not None
            read_file = partial(self._read_export, source.profile, source.name)
            return _open_exports(source, read_file, keep, positions, observer)
        if isinstance(source, FolderSettings):
            return WatchedFolder(source, adapter, keep, steady_ms=steady_ms, directory=positions, observer=observer)
        if isinstance(source, HepSettings):
            is_private = agent.intake.sensitive.is_listed_party
            journal = CallJournal(agent.directory / f"calls-{source.name}", agent.vault, is_private)
            downtime = DowntimeMonitor(positions, source.name, has_backlog=False)
            return HepReceiver(source, adapter, keep, journal, downtime.gaps, downtime=downtime)
        if isinstance(source, FollowedFileSettings):
            return FileFollower(source, adapter, keep, steady_ms=steady_ms, directory=positions, observer=observer)
        if isinstance(source, RadiusSettings):
            return RadiusServer(
                source, adapter, keep, downtime=DowntimeMonitor(positions, source.name, has_backlog=True)
            )
        group = source.group or consumer_group(self._kafka_config, default_group)
        if share_topic is not None:
            return share_topic(replace(source, group=group), adapter)
        return KafkaTopicReader(
            source,
            adapter,
            keep,
            open_consumer=partial(make_consumer, source.address, self._kafka_config, group),
            group=group,
            offsets=SavedOffsets(positions, source.name, source.address.topic, group),
            has_room=lambda: agent.has_room,
        )


def _open_exports(
    source: FolderSettings | FollowedFileSettings,
    read_file: ReadFile,
    keep: StoreDocuments,
    positions: Path,
    observer: FileObserver | None,
) -> Watch:
    adapter = export_adapter()
    if isinstance(source, FolderSettings):
        return WatchedFolder(
            source, adapter, keep, read_file=read_file, steady_ms=steady_ms, directory=positions, observer=observer
        )
    return ExportFollower(
        source, adapter, keep, read_file=read_file, steady_ms=steady_ms, directory=positions, observer=observer
    )


def _secret_file(source: SourceSettings, table: Mapping[str, Any]) -> Path | None:
    """Return the file with the password, shared secrets or key of a source, if it has one."""
    if isinstance(source, DatabaseSettings) and source.address.password_file:
        return Path(source.address.password_file)
    if isinstance(source, HepSettings) and table.get("key_file"):
        return Path(table["key_file"]).expanduser()
    return source.clients if isinstance(source, RadiusSettings) else None


def adapter_for(
    settings: FolderSettings | FollowedFileSettings | TopicSettings | RadiusSettings, by_name: Mapping[str, Adapter]
) -> Adapter:
    """Return the adapter that reads the CDRs of a source.

    Raises ConfigError if the platform is unknown, or if its files cannot be followed while they grow.
    """
    where = f"watch.{settings.name}"
    if isinstance(settings, FolderSettings | FollowedFileSettings) and settings.profile is not None:
        return export_adapter()
    adapter = by_name.get(settings.source)
    if adapter is None:
        expected = ", ".join(sorted(by_name))
        raise ConfigError("unknown platform", where=f"{where}.source", expected=expected, actual=settings.source)
    if isinstance(settings, FollowedFileSettings):
        try:
            check_supports_growing_files(adapter)
        except EncodingError as error:
            raise ConfigError(
                error.what, where=f"{where}.follow", expected="a directory", actual=adapter.name
            ) from None
    return adapter


def _parse_source(name: str, table: Mapping[str, Any]) -> SourceSettings:
    if isinstance(table, Mapping) and HEP_OPTION in table:
        check_name(name)
        return parse_hep_settings(name, table)
    if isinstance(table, Mapping) and RADIUS in table:
        check_name(name)
        return parse_radius_settings(name, table)
    if isinstance(table, Mapping) and "topic" in table:
        check_name(name)
        return parse_topic_settings(name, table)
    if isinstance(table, Mapping) and "database" in table:
        check_name(name)
        return parse_database_settings(name, table)
    return parse_file_watch_settings(name, table)
