"""The request and response bodies of the HTTP API, as msgspec structs.

Handlers build and decode these structs, and the OpenAPI document is generated from them. Class names become schema
names and docstrings become descriptions, so both are written for users of the API.
"""
