"""Refuses listeners that would take tokens and telephone numbers from the network without TLS.

Source: docs/operate/network.md, "TLS for the API".
"""

from collections.abc import Mapping
from typing import Final

from ledger.errors import ConfigError
from ledgerd.setup.config.options import Address, AgentConfig, NodeConfig

REMEDY: Final = (
    "Set api_tls_certificate and api_tls_key, e.g. with ledgerctl connect --tls-host NAME, or listen on 127.0.0.1. "
    "If a tunnel or a TLS proxy protects this address, set api_allow_plaintext = true"
)


class PlaintextListener(ConfigError):
    """A listener that takes tokens has neither TLS nor a loopback address."""


def check_listeners(listeners: Mapping[str, Address | None], *, is_allowed: bool, hint: str = REMEDY) -> None:
    """Raise ConfigError for the first address that other machines can reach.

    listeners: by option. is_allowed: they have TLS, or the operator accepts plain HTTP.
    """
    for option, address in listeners.items():
        if address is not None and not (address.is_loopback or is_allowed):
            what = f"tokens and telephone numbers would cross the network unencrypted at {address}"
            raise PlaintextListener(what, where=option, hint=hint)


def check_node_listeners(config: NodeConfig) -> None:
    """Raise ConfigError for an unprotected listener. A node without any token takes none."""
    takes_tokens = config.tokens is not None or config.dev
    listeners = {"api": config.api, "agent_listen": config.agent_listen, "calls_api": config.calls_api}
    is_allowed = config.api_tls_certificate is not None or config.api_allow_plaintext
    check_listeners(listeners if takes_tokens else {}, is_allowed=is_allowed)


def check_agent_listeners(config: AgentConfig) -> None:
    """Raise ConfigError if the intake is unprotected."""
    is_allowed = config.api_tls_certificate is not None or config.api_allow_plaintext
    check_listeners({"listen": config.listen}, is_allowed=is_allowed)
