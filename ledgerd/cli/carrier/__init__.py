"""The commands of ``ledgerctl`` that create a carrier's directory and its chains."""
