"""The party vault: the private parts of a carrier's own records, encrypted so that each party's data can be erased."""
