"""Metrics of the hardware tokens that a node or an agent signs with."""

from collections import Counter
from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from ledgerd.base.runtime.keys.token_key import keys_in_use


class TokenMetrics(Collector):
    """Collects the state of each key in a token."""

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics, without values if all keys are files."""
        up = GaugeMetricFamily(
            "ledgerd_hardware_key_up",
            "0 while the hardware token of a `key` is missing, failing or too slow, otherwise 1. Agents have it too.",
            labels=["key"],
        )
        missed = CounterMetricFamily(
            "ledgerd_hardware_key_missed",
            "Signatures that the hardware token of a `key` did not provide in time. Agents have it too.",
            labels=["key"],
        )
        keys = list(keys_in_use)
        # A node that has rebuilt its index has opened its keys more than once.
        failures = Counter[str]()
        for key in keys:
            failures[key.uri.name] += key.failures
        for name, count in sorted(failures.items()):
            up.add_metric([name], not any(key.problem for key in keys if key.uri.name == name))
            missed.add_metric([name], count)
        yield from (up, missed)
