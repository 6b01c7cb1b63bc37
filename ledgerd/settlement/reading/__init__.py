"""What every reader of call files, rate decks and invoices shares: choices, guesses and reconciliations."""
