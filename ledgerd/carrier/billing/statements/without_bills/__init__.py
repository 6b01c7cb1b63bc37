"""Reads the closings and signings that have no stored bill, by the rules with which their documents were printed.

These need intact books, and a signing never gets a bill, so they cannot be converted when the service starts.
"""
