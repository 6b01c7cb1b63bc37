"""Finds the days, files and record numbers that the sources may lack. No I/O."""
