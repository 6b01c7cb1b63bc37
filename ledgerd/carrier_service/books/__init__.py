"""The routes for entries in the books, the statement of account, the journal, and closing a period."""
