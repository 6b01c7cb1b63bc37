"""The router's steps: reads CDRs from the spool, and passes each call to the chains of its partners."""
