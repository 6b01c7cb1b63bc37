"""Makes priced legs of records, and stores them in the vault and in the call database."""
