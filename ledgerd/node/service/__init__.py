"""A complete node: the class ``Node``, which joins driver, call service and API, and its background tasks."""
