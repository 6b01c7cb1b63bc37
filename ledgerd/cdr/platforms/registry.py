"""Makes the adapters that an agent needs, with the options in its configuration."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, Final

from ledger.errors import ConfigError
from ledgerd.cdr.platforms.asterisk.adapter import make_asterisk, make_asterisk_json
from ledgerd.cdr.platforms.base import Adapter, AdapterFactory
from ledgerd.cdr.platforms.cucm.adapter import make_cucm_cdr, make_cucm_cmr
from ledgerd.cdr.platforms.freeswitch.adapter import make_freeswitch, make_freeswitch_xml
from ledgerd.cdr.platforms.hep_cdrs import make_hep
from ledgerd.cdr.platforms.kamailio.acc import make_kamailio_acc
from ledgerd.cdr.platforms.kamailio.adapter import make_kamailio
from ledgerd.cdr.platforms.mapping.adapter import MappingAdapters, make_mapped
from ledgerd.cdr.platforms.opensips import make_opensips
from ledgerd.cdr.platforms.quality.rtcp_xr import make_rtcp_xr
from ledgerd.cdr.platforms.quality.rtpengine import make_rtpengine
from ledgerd.cdr.platforms.quality.vq_report import make_vq_report
from ledgerd.cdr.platforms.radius import make_radius
from ledgerd.cdr.platforms.streaming.logs import make_cmcd
from ledgerd.cdr.platforms.streaming.player_reports import make_player

ADAPTER_FACTORIES: Final[Mapping[str, AdapterFactory]] = {
    "kamailio": make_kamailio,
    "kamailio-acc": make_kamailio_acc,
    "rtpengine": make_rtpengine,
    "freeswitch": make_freeswitch,
    "freeswitch-xml": make_freeswitch_xml,
    "asterisk": make_asterisk,
    "asterisk-json": make_asterisk_json,
    "opensips": make_opensips,
    "cucm-cdr": make_cucm_cdr,
    "cucm-cmr": make_cucm_cmr,
    "vq-report": make_vq_report,
    "rtcp-xr": make_rtcp_xr,
    "player": make_player,
    "cmcd": make_cmcd,
    "radius": make_radius,
    "hep": make_hep,
    "mapped": make_mapped,
}
"""The functions that create adapters, by the name of their configuration table, ``[sources.NAME]``."""

CAPTURES: Final = "pcap"
"""The name under which users read packet captures. Their calls are reconstructed like mirrored ones, by ``hep``."""


class Adapters:
    """All adapters, with the options in one agent's configuration.

    Attributes:
        built_in: the adapters of this release, by name.
        by_name: the adapter for each name that a user may give. A user's mapping wins over a built-in adapter of the
            same name, so that a release which adds an adapter does not break an existing configuration.
        by_kind: the adapter for each kind of stored document.
    """

    def __init__(self, options: Mapping[str, Mapping[str, Any]] = MappingProxyType({})) -> None:
        """Create all adapters, each with the options in its table ``[sources.NAME]``. Raises ConfigError."""
        options = _without_join_wait(options)
        for name in options:
            if name not in ADAPTER_FACTORIES:
                raise ConfigError(
                    "unknown platform", where=f"sources.{name}", expected=", ".join(sorted(ADAPTER_FACTORIES))
                )
        made = [make(options.get(name, {})) for name, make in ADAPTER_FACTORIES.items()]
        self.built_in: Mapping[str, Adapter] = {adapter.name: adapter for adapter in made}
        # Each mapping receives posts under its own name, but in the spool, their documents all have the same kind.
        mappings = next(adapter.mappings for adapter in made if isinstance(adapter, MappingAdapters))
        self.by_name: Mapping[str, Adapter] = {**self.built_in, CAPTURES: self.built_in["hep"], **mappings}
        self.by_kind: Mapping[int, Adapter] = {int(adapter.kind): adapter for adapter in made}


def _without_join_wait(table: Mapping[str, Any]) -> dict[str, Any]:
    """Return adapter options without ``join_wait_s``.

    Not the adapter but the agent uses this option: it is how long the parts of a call wait for each other.
    """
    return {
        name: _without_join_wait(value) if isinstance(value, Mapping) else value
        for name, value in table.items()
        if name != "join_wait_s"
    }
