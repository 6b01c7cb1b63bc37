"""The routes under ``/v1/settlement``, which a node's API loads on first use."""
