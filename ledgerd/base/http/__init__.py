"""HTTP servers, and what they share: access control, limits, error responses and fast parsing of requests."""
