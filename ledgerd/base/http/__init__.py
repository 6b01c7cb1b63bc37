"""HTTP servers, and what they share: access control, limits and error responses."""
