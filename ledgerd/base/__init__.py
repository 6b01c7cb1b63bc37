"""What all programs share, and what knows neither calls nor prices: the runtime, HTTP, API schemas and tables."""
