"""Reads electronic invoices under EN 16931: UBL and CII files, and the XML in Factur-X and ZUGFeRD PDFs."""
