"""The running account with each partner: postings, periods and statements, without I/O."""
