"""Writes a statement as a PDF, workbook, CSV file or signed proof, and obtains its time stamps."""
