"""The tables of metrics, from the collectors of the services.

A collector yields the name, kind, labels and help of each metric even where it has no values, so it is run on a
placeholder instead of a service. The tests of each service compare these tables with a real scrape.
"""

import inspect
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock

from prometheus_client.core import Metric

from ledgerd.agent import http_api as agent
from ledgerd.base.http.server_tls import CertificateMetrics
from ledgerd.base.runtime.keys.token_metrics import TokenMetrics
from ledgerd.carrier.app import status
from ledgerd.carrier.assurance.alarms.views import alarm_metric
from ledgerd.carrier.billing.accounts import metrics as settlement
from ledgerd.carrier.installation.reconciliation import Reconciliation
from ledgerd.node.api import metrics as node
from ledgerd.node.api.levels.counting_job import CountingJob
from ledgerd.node.api.levels.metrics import LevelMetrics
from ledgerd.node.api.pairs.metrics import PairMetrics
from manual.markup import table, to_markdown

SUFFIXES = {"counter": "_total", "info": "_info"}


class Placeholder(MagicMock):
    """Has every attribute, is true, is empty when iterated, and is neither less nor greater than anything."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.__lt__ = self.__gt__ = lambda *_: False


def collect_families() -> dict[str, list[Metric]]:
    """Return the metrics of each program."""
    return {
        "node": [
            *_with_placeholders(node.Metrics).registry.collect(),
            *LevelMetrics(Placeholder(), CountingJob(Placeholder()), int).collect(),
            *PairMetrics(Placeholder(), int).collect(),
            *CertificateMetrics([]).collect(),
            *TokenMetrics().collect(),
        ],
        "agent": list(_with_placeholders(agent.Metrics).collect()),
        "settlement": list(_with_placeholders(settlement.SettlementMetrics).collect()),
        "service": [
            *status.service_metrics(Placeholder()),
            *status.reconciliation_metrics(Reconciliation([], [], [])),
            alarm_metric([]),
        ],
    }


def name_of(family: Metric) -> str:
    return family.name + SUFFIXES.get(family.type, "")


def kind_of(family: Metric) -> str:
    return "gauge" if family.type == "info" else family.type


def labels_of(family: Metric) -> Iterable[str]:
    declared = getattr(family, "_labelnames", ())
    return declared or [label for sample in family.samples[:1] for label in sample.labels if label != "le"]


def _with_placeholders(kind: type) -> Any:
    return kind(**{name: Placeholder() for name in inspect.signature(kind).parameters})


def metrics_table(program: str, page: Path) -> str:
    rows = []
    for family in collect_families()[program]:
        text = f"{family.documentation.removesuffix('.')}."
        if unnamed := [f"`{label}`" for label in labels_of(family) if f"`{label}`" not in text]:
            text += f" Labels: {', '.join(unnamed)}."
        rows.append((f"`{name_of(family)}`", kind_of(family), to_markdown(text, page)))
    return table(("metric", "kind", "meaning"), rows)


def with_metric_tables(text: str, page: Path) -> str:
    """Return a page with the tables for which it has marks. Only the site has them, because a scrape has the same."""
    return re.sub(r"<!-- (\w+) metrics: listed on the site -->", lambda mark: metrics_table(mark[1], page), text)
