"""Service levels on a node: the job that counts them, its routes and its metrics.

``CountingJob`` keeps the counts by member and day, under a hash of the two conditions, so a new limit keeps them. Once
a minute, one write stores a range of blocks with its counts; after a crash, the rest is counted again. Without a level,
a flag rule or a request, the job reads nothing.

``causes`` takes the totals from those counts, and decrypts a sample of the calls, a thousand at a time, in the thread
that reads the vault.
"""
