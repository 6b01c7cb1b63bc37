"""Builds, reviews and signs statements, and writes them as a PDF or a workbook."""
