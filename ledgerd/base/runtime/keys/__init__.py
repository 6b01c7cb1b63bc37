"""Protects private keys and secrets with a passphrase or a hardware token. Programs use them through ``keyfile``."""
