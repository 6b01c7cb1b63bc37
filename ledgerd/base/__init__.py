"""The runtime, HTTP, API schemas, tables and Kafka. It knows neither calls nor prices."""
