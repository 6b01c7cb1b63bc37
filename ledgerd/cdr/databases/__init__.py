"""Reads tables of calls in PostgreSQL, MySQL and MariaDB."""
