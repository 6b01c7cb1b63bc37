"""Bills calls from a carrier's own records. Settlement builds on it for partners that run ledgerd."""
