"""The options of a node that its call service needs.

Source: docs/reference/configuration.md, "Options".
"""

from pathlib import Path
from typing import Any

import msgspec

from ledgerd.setup.config.options import Address, NodeConfig


class CallOptions(msgspec.Struct, frozen=True):
    """Options of ``ledgerd.setup.config.options.NodeConfig`` that matter to calls."""

    data: Path
    region: str
    sensitive: dict[str, Any]
    refuse_calls: tuple[str, ...]
    certificate_keys: tuple[str, ...]
    revoked_certificates: Path | None
    number_status: str
    stir_roots: Path | None
    stir_key: Path | None
    stir_certificate: str
    stir_cps_list: Path | None
    stir_cps_listen: Address | None
    tls_certificate: Path | None
    tls_key: Path | None
    api_tls_certificate: Path | None
    api_tls_key: Path | None
    api_allow_plaintext: bool
    tokens: Path | None
    listen: Address
    calls_api: Address | None
    calls_listen: Address | None
    log_level: str
    log_format: str

    @property
    def calls_api_has_tls(self) -> bool:
        """Whether ``calls_api`` serves HTTPS. A proxy cannot wait long, so it is spared a needless handshake."""
        is_exposed = self.calls_api is not None and not self.calls_api.is_loopback
        return is_exposed and self.api_tls_certificate is not None and not self.api_allow_plaintext

    @classmethod
    def from_config(cls, config: NodeConfig) -> CallOptions:
        """Return the options of a node."""
        return msgspec.convert(config, cls, from_attributes=True)
