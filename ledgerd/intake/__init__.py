"""From a platform's CDR to a signed record: the adapters, the agent, and the vault for private fields.

Code belongs here if a standalone agent needs it. It knows nothing of prices or accounts.
"""
