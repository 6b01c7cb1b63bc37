"""Protects private keys and secrets with a passphrase. Programs read and write them through ``keyfile``."""
