"""Changes what was recorded or billed: disputes, arbitration, corrections, and credit and debit notes."""
