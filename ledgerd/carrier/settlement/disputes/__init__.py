"""Changes that need the partner: disputes, arbitration, shifts of times, and credit and debit notes."""
