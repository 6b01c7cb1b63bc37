"""The routes for payments, entries and the journal, and the job that anchors the books on the chain."""
