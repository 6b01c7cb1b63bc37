"""Finds the files, record numbers, hours and days that a source may lack. No I/O."""
