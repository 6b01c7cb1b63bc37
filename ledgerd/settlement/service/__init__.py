"""Parts of ``ledger-settle run``: matching, alerts, automatic balances, and data for a node's pages."""
