"""Opens the sources, ports and background tasks of an agent, alone or within a node or a service."""
