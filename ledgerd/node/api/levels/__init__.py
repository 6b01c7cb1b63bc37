"""Service levels on a node: the job that counts them, its routes and its metrics."""
