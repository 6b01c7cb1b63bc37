"""The commands of ``ledgerctl`` that set up and run a carrier, and manage its partners, rates, sources and books."""
