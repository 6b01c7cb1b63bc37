"""Connects to Kafka clusters, and explains their errors to operators."""
