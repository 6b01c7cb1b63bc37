"""The reference carrier: a seeded wholesale carrier of any size, and a model of what it is owed and owes.

It imports nothing from the product. Source: docs/develop/benchmarks.md, "The reference carrier".
"""
