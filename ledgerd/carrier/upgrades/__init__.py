"""Converts stored data to its present form, so that the packages below need not know any other.

``steps`` has the chain for a carrier's directory, and ``service_conversions`` hands it to the service, with what is
converted as a store opens. Nodes and agents convert their own stores. Readers of forms that are never converted, or
that erasures and audits must find in unchanged backups, stay beside their stores.
"""
