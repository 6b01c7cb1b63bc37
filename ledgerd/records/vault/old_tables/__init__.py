"""The indexes and triggers of the rows that formats before 10 stored; see ``ledgerd.records.vault.old_rows``."""
