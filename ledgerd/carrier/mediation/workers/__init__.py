"""Workers on other machines, which read a carrier's Kafka topics and prepare the calls for its service."""
