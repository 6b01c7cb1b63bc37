"""Sends requests to nodes: ``from ledgerd.remote import Client``."""

from ledgerd.client.base_client import DEFAULT_URL
from ledgerd.client.live_events import read_events
from ledgerd.client.node_requests import problem_message
from ledgerd.client.outcome import SubmitResult
from ledgerd.client.submission import RECORDS_PER_REQUEST
from ledgerd.remote.api_client import ApiFault, Client, response_fault

__all__ = [
    "DEFAULT_URL",
    "RECORDS_PER_REQUEST",
    "ApiFault",
    "Client",
    "SubmitResult",
    "problem_message",
    "read_events",
    "response_fault",
]
