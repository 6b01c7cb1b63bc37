"""The subcommands of ``ledgerctl``."""
