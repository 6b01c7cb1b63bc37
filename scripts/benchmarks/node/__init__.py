"""Nodes: throughput, finality, memory, and their searches and reports."""
